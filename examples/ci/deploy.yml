name: Deploy

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency: deploy-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  deploy:
    # Pull requests from forks get no secrets.
    if: ${{ !github.event.pull_request.head.repo.fork }}
    runs-on: ubuntu-latest
    env:
      COVEY_DOWNLOAD_URL: ${{ vars.COVEY_DOWNLOAD_URL }}
      COVEY_SERVER: ${{ vars.COVEY_SERVER }}
      COVEY_TOKEN: ${{ secrets.COVEY_TOKEN }}
    steps:
      - uses: actions/checkout@v5
      - name: Install covey
        run: |
          curl -fsSL "$COVEY_DOWNLOAD_URL/install.sh" | sh
      - name: Show the changes
        run: |
          echo '~~~' >> "$GITHUB_STEP_SUMMARY"
          covey diff web.toml | tee -a "$GITHUB_STEP_SUMMARY"
          echo '~~~' >> "$GITHUB_STEP_SUMMARY"
      - name: Deploy
        if: github.event_name == 'push'
        run: |
          covey run web.toml --wait --timeout 10m
