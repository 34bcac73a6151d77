"""Generated routes and requests under Keelson and Traefik."""
