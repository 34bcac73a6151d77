"""Compares keelson-ingress with nginx on unusual requests and replies. Run it with tests/differential/edge/nginx.sh."""
