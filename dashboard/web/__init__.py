"""What all pages share: permissions, login, the page frame, action handling and scripts."""
