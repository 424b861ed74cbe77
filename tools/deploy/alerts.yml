# Alert rules for Prometheus. They assume that the job is called "coronet".
groups:
  - name: coronet
    rules:
      - alert: CoronetDown
        expr: up{job="coronet"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer; check its process and network"
      - alert: CoronetNotReady
        expr: coronet_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not ready; its /readyz says why"
      - alert: CoronetCoreStuck
        expr: coronet_core_stuck == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a core without progress; check its CPU and disk"
      - alert: CoronetDiskFull
        expr: coronet_core_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes; free disk space or delete keys"
      - alert: CoronetDataQuarantined
        expr: coronet_keyspace_quarantined_ranges > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged data in {{ $labels.keyspace }}; see docs/operating/DAMAGE.md"
      - alert: CoronetRebuilding
        expr: sum by (instance) (coronet_node_incomplete_partitions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rebuilds lost data and needs all other replicas; stop no node"
      - alert: CoronetRequestsFail
        expr: sum by (instance, op, quorum) (rate(coronet_requests_total{result!~"ok|invalid"}[5m]))
          / sum by (instance, op, quorum) (rate(coronet_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} fails over 1 % of {{ $labels.op }} requests; repeat one with --explain"
      - alert: CoronetLatencyHigh
        expr: histogram_quantile(0.99, rate(coronet_request_duration_seconds_bucket{op=~"get|put"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a p99 above 100 ms for {{ $labels.op }}; see coronet top"
      - alert: CoronetControlCoresBusy
        expr: avg_over_time(coronet_control_limited[5m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is limited by its control cores; give them more CPUs with cores.control"
      - alert: CoronetMemberUnreachable
        expr: coronet_member_reachable == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach {{ $labels.address }}; see coronet status"
      - alert: CoronetHintsOld
        expr: coronet_hint_age_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has held hints for {{ $labels.target }} for an hour; restore or remove that node"
      - alert: CoronetRepairLags
        expr: coronet_repair_lag_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not found its replicas equal for an hour; run coronet repair"
      - alert: CoronetTombstonesStay
        expr: coronet_stable_point_age_seconds > 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has collected no tombstones for a day; see coronet status, restore or remove the nodes that are down"
      - alert: CoronetRegionLags
        expr: coronet_region_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks the recent writes of region {{ $labels.region }}; see coronet region status and the log of the relay"
      - alert: CoronetGossipDiverges
        expr: coronet_gossip_convergence_seconds > 60 and delta(coronet_gossip_convergence_seconds[2m]) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} waits for other nodes to adopt the topology; check their logs"
      - alert: CoronetCannotChange
        expr: coronet_voters > 0 and coronet_can_change == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reaches no majority of the voters; run coronet status"
      - alert: CoronetClockWrong
        expr: abs(coronet_clock_offset_seconds) > 2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster time; see coronet status and check NTP"
      - alert: CoronetWritesStall
        expr: rate(coronet_engine_write_stall_seconds_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is written faster than it compacts; add nodes or use tiered compaction"
      - alert: CoronetBackgroundErrors
        expr: increase(coronet_engine_background_errors_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails to flush or compact; check its log and disk"
      - alert: CoronetCommandsRefused
        # Libraries try forms of CLIENT, COMMAND and CONFIG when they connect, and do without them.
        expr: rate(coronet_redis_refusals_total{command!~"CLIENT|COMMAND|CONFIG"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses the Redis command {{ $labels.command }}; its log says why"
      - alert: CoronetCertificateExpires
        expr: coronet_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days; renew it with coronet certs create"
