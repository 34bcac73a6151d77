"""Black-box tests of the Gateway API."""
