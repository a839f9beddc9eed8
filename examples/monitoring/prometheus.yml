global:
  scrape_interval: 2s

scrape_configs:
  - job_name: app
    dns_sd_configs:
      # One SRV record for each ready task. The port 8080 of a Compose service is called p8080.
      # A job outside of this stack: _http._tcp.web
      - names: [_p8080._tcp.app]
        refresh_interval: 2s
