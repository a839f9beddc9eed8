global:
  scrape_interval: 5s

scrape_configs:
  - job_name: covey
    # In `http_sd_configs`, older versions of Prometheus have no default for `type`.
    authorization: &token { type: Bearer, credentials_file: /run/secrets/metrics-token }
    # Agents sign their own certificates. If yours have others (--http-cert), write `ca_file` here.
    tls_config: &tls { insecure_skip_verify: true }
    http_sd_configs:
      # The agent of the node on which Prometheus runs. Each agent lists the whole cell.
      - { url: "https://127.0.0.1:7412/metrics/nodes", refresh_interval: 5s, authorization: *token, tls_config: *tls }

  # Without `authorization` here: tasks must not get the token.
  - job_name: tasks
    sample_limit: 50000
    http_sd_configs:
      - { url: "https://127.0.0.1:7412/metrics/tasks", refresh_interval: 5s, authorization: *token, tls_config: *tls }
