"""Clients, backends and object builders for the tests."""
