"""Code shared by all dashboard pages: permissions, login, layout, action handling and scripts."""
