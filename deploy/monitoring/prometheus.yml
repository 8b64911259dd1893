# Scrapes the five nodes of docker-compose.yml and loads alerts.yml from this directory.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: vaultdb
    metrics_path: /metrics
    # For a secure cluster, enable these lines. `vaultdb token create prometheus --monitor` prints a token that can read no key.
    #scheme: https
    #tls_config: {ca_file: ca.pem}
    #authorization: {credentials_file: prometheus-token}
    static_configs:
      - targets:
          - node0:11000
          - node1:11000
          - node2:11000
          - node3:11000
          - node4:11000
