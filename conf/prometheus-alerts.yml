# Prometheus alert rules for Redstart. They expect the job "redis" of docs/monitoring.md.
groups:
  - name: redis
    rules:
      # "up" covers metrics-port. "redis_up" covers a server that redis-stat cannot reach.
      - alert: RedisDown
        expr: up{job="redis"} == 0 or redis_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: RedisClusterDown
        expr: redis_cluster_state == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that the cluster is down; cluster_fault in INFO says why"

      # The range is shorter than "for", so that the errors of a failover or a quick restart raise no alert.
      - alert: RedisRejectingCommands
        expr: >-
          increase(redis_errors_total{err=~"CLUSTERDOWN|LOADING|NOREPLICAS|OOM|READONLY"}[3m]) > 0
          and on (instance, server) redis_instance_info{role="master"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The master {{ $labels.instance }} keeps rejecting commands with {{ $labels.err }}"

      - alert: RedisRejectingConnections
        expr: increase(redis_rejected_connections_total[3m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} keeps rejecting connections; check maxclients"

      - alert: RedisClientsBlocked
        expr: redis_script_busy == 1 or redis_clients_paused == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A busy script or a pause keeps {{ $labels.instance }} from serving its clients"

      - alert: RedisCertificateExpired
        expr: >-
          redis_tls_server_cert_expires_in_seconds < 0 or redis_tls_client_cert_expires_in_seconds < 0
          or redis_tls_ca_cert_expires_in_seconds < 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A TLS certificate of {{ $labels.instance }} has expired, so new connections can fail"

      - alert: RedisPersistenceFailing
        expr: >-
          redis_rdb_last_bgsave_status == 0 or redis_aof_last_write_status == 0
          or redis_aof_last_bgrewrite_status == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its snapshot or AOF; its log names the error"

      # A cache with an eviction policy is meant to be full.
      - alert: RedisMemoryAlmostFull
        expr: >-
          redis_memory_used_bytes / (redis_memory_max_bytes > 0) > 0.9
          and on (instance, server) redis_instance_info{maxmemory_policy="noeviction"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory and rejects writes at 100%"

      - alert: RedisReplicaBehind
        expr: redis_master_link_up == 0 or on (instance, server) redis_replication_lag_seconds > 10
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replication to or from {{ $labels.instance }} is disconnected or more than 10 seconds behind"

      # This includes a master that has no replica left.
      - alert: RedisFailoverImpossible
        expr: redis_cluster_failover_possible == 0 or redis_sentinel_master_failover_possible == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports that a failed master could not be replaced"

      - alert: RedisHistoryShort
        expr: redis_aof_history_covered_seconds and redis_aof_history_shortened == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The AOF history of {{ $labels.instance }} covers {{ $value | humanizeDuration }} of
            {{ range printf "redis_aof_history_configured_seconds{instance=%q,server=%q}" $labels.instance $labels.server
            | query }}{{ .Value | humanizeDuration }}{{ end }}; its log says why
