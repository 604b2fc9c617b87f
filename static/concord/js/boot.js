// The JSON that the server embeds in each page: shared settings and the page's initial data.
const read = (id) => JSON.parse(document.getElementById(id).textContent);

export const shell = read("shell-data");
export const data = read("page-data");
