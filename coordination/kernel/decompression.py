"""Decompresses data up to a limit, because a few kilobytes can expand to gigabytes."""

from importlib import import_module
from typing import Any, Final

_DECOMPRESSORS: Final = {
    "zlib": ("zlib", "decompressobj"),
    "bz2": ("bz2", "BZ2Decompressor"),
    "lzma": ("lzma", "LZMADecompressor"),
    "zstd": ("compression.zstd", "ZstdDecompressor"),
}
"""Each is imported on first use, because Python can be built without it."""


class TooLarge(ValueError):
    """The data expands beyond the limit."""


def decompress(data: bytes, method: str, *, bytes_max: int) -> bytes:
    """Decompress `data` with "zlib", "bz2", "lzma", "zstd" or "brotli".

    Raises TooLarge once the output exceeds `bytes_max`. Damaged data raises ValueError or the
    codec's own error, and a missing codec raises ImportError.
    """
    if method == "brotli":
        brotli: Any = import_module("brotli").Decompressor()
        # Before 1.2, brotli has no limit and raises TypeError.
        plain: bytes = brotli.process(data, output_buffer_limit=bytes_max + 1)
        is_complete = brotli.is_finished()
    else:
        module, factory = _DECOMPRESSORS[method]
        decompressor = getattr(import_module(module), factory)()
        plain = decompressor.decompress(data, bytes_max + 1)
        is_complete = decompressor.eof
    if len(plain) > bytes_max:
        raise TooLarge(f"The data expands to more than {bytes_max} bytes.")
    if not is_complete:
        raise ValueError("The compressed data is truncated.")
    return plain
