# Adds a migration that only real rows can break. docs/copies.md uses it:
#   covey up -f compose.yaml -f compose.unique.yaml --rehearse
services:
  migrate:
    volumes:
      - ./rehearsal/0002_unique_text.py:/app/notes/migrations/0002_unique_text.py:ro
