"""Example applications that use Concord. The library does not import them."""
