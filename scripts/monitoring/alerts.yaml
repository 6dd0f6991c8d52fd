# Alerts for decree clusters, for Prometheus. They expect the nodes' operator addresses to
# be scraped as job "decree", and where there are several clusters, the targets of each to
# have a label "cluster". Every alert has a runbook in docs/operate/runbooks.md.
groups:
  - name: decree
    rules:
      - alert: DecreeNoLeader
        expr: '(sum by (job, cluster) (decree_leader) or 0 * count by (job, cluster) (up{job="decree"})) == 0 or absent(up{job="decree"})'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader"
          description: "The cluster accepts no transactions, and prepared branches keep their locks. No data is lost."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenoleader
      - alert: DecreeNodeDown
        expr: 'up{job="decree"} == 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A node cannot be scraped"
          description: "A node is down, or its operator address is unreachable. The cluster keeps working as long as a majority is running."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenodedown
      - alert: DecreeQuorumAtRisk
        # The second condition does not depend on the nodes' own assessment.
        expr: >-
          max by (job, cluster) (decree_failure_tolerance) == 0 and max by (job, cluster) (decree_voters) > 1
          or sum by (job, cluster) (decree_leader_known) <= floor(max by (job, cluster) (decree_voters) / 2) + 1 and max by (job, cluster) (decree_voters) > 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The cluster may stop if one more node fails"
          description: "The cluster has no node to spare: a node is down or not replicating, could not lead or restart, or there are only two voters. Run `decree status`."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreequorumatrisk
      - alert: DecreeNodeCheckFailed
        # A node that is cut off reports all the others, so only those that know a leader count.
        expr: 'max by (job, cluster, member, check) (decree_member_check_failed and on (job, cluster, instance) decree_leader_known == 1) == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.member }} fails the check {{ $labels.check }}"
          description: "A node is not replicating, could not work as the leader, or could not restart. Run `decree status` for the reason, and do not restart any node before then."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenodecheckfailed
      - alert: DecreeDamage
        expr: 'max by (job, cluster) (decree_damaged_transactions) > 0'
        labels: {severity: critical}
        annotations:
          summary: "A transaction is damaged"
          description: "A participant ended a branch against the decision or cannot prove how it ended, so a transaction may no longer be atomic. An operator must repair the data."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreedamage
      - alert: DecreeRequestsFailing
        # The reason is not a label, because a change of reason would restart the wait.
        expr: 'sum by (job, cluster, request) (decree_failing_requests) >= 5'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Most {{ $labels.request }} requests are failing"
          description: 'The most common reason is {{ range printf "topk(1, sum by (reason) (decree_failing_requests{job=%q, cluster=%q, request=%q}))" $labels.job $labels.cluster $labels.request | query }}{{ .Labels.reason }}{{ end }}. Run `decree status` for the error message.'
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreerequestsfailing
      - alert: DecreeUnfinishedOld
        expr: 'max by (job, cluster) (decree_unfinished_oldest_age_seconds) > 600'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A transaction has been unfinished for more than ten minutes"
          description: "A transaction is waiting for its decision or for a participant to acknowledge it. Its prepared branches hold their locks."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeunfinishedold
      - alert: DecreeParticipantDown
        expr: 'max by (job, cluster, participant) (decree_participant_down) == 1'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Participant {{ $labels.participant }} is down"
          description: "Deliveries to a participant keep failing, and its prepared branches stay locked. decree retries indefinitely. Transactions that do not use it are not affected."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantdown
      - alert: DecreeParticipantUnsafe
        expr: 'max by (job, cluster, participant) (decree_participant_findings) > 0'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Participant {{ $labels.participant }} could lose commits"
          description: "A participant has a finding that its registration does not accept, such as relaxed durability or an asynchronous standby. Some findings stop its transactions."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantunsafe
      - alert: DecreeParticipantPaused
        # Every node reports a pause, but one that is cut off misses its end. The range outlasts an election.
        expr: 'max by (job, cluster, participant) (decree_participant_paused and on (job, cluster, instance) max_over_time(decree_leader_known[5m]) == 1) == 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Participant {{ $labels.participant }} has been paused for more than an hour"
          description: "decree rejects new transactions that use the participant. An operator has paused it, or decree has after a restore of its database. `decree status` says who and why, and the pause lasts until `decree participant resume`."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantpaused
      - alert: DecreeDeliveriesSetAside
        expr: 'max by (job, cluster, participant) (decree_participant_deliveries_set_aside) > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Deliveries to {{ $labels.participant }} need attention"
          description: "Some deliveries keep failing although their participant is up. decree retries them slowly, and they do not delay other transactions."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreedeliveriessetaside
      - alert: DecreeParticipantFailing
        expr: 'sum by (job, cluster, participant) (rate(decree_participant_calls_total{result="failed"}[5m])) / sum by (job, cluster, participant) (rate(decree_participant_calls_total[5m])) > 0.2'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Calls to {{ $labels.participant }} fail"
          description: "More than 20% of the calls to a participant fail or time out. A failed prepare aborts its transaction, and a failed delivery is retried."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantfailing
      - alert: DecreeParticipantCrowded
        expr: 'max by (job, cluster, participant) (decree_participant_unfinished_transactions) > 12000'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Participant {{ $labels.participant }} has many unfinished transactions"
          description: "A participant is close to `max_unfinished_per_participant` (16384 by default). At that limit, decree rejects new transactions that use it."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantcrowded
      - alert: DecreeAborts
        expr: 'sum by (job, cluster) (rate(decree_transactions_total{outcome="aborted", reason=~"unavailable|timeout"}[5m])) / sum by (job, cluster) (rate(decree_transactions_total[5m])) > 0.1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Transactions abort because participants do not respond"
          description: "More than 10% of transactions abort because a participant is unavailable or a timeout expires. Rejections by participants and aborts by clients are not counted."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeaborts
      - alert: DecreeSlowDecisions
        expr: 'histogram_quantile(0.99, sum by (job, cluster, le) (rate(decree_transaction_phase_seconds_bucket{phase="decision"}[5m]))) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Decisions are slow to replicate"
          description: "The 99th percentile of the time to replicate a decision is above 500 ms. A few milliseconds are normal."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeslowdecisions
      - alert: DecreeSlowDisk
        expr: 'histogram_quantile(0.99, sum by (job, cluster, instance, le) (rate(decree_log_write_seconds_bucket[5m]))) > 0.25'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes to the log of {{ $labels.instance }} are slow"
          description: "The 99th percentile of a node's log writes, including the fsync, is above 250 ms. The node exits if one write takes `store_timeout`."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeslowdisk
      - alert: DecreeDiskLow
        expr: 'decree_disk_low == 1'
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "A leader with low disk space rejects new transactions. Transactions in progress finish in the space of `disk_reserve`."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreedisklow
      - alert: DecreeDiskFilling
        expr: 'predict_linear(decree_disk_free_bytes[1h], 4 * 3600) < 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four hours"
          description: "At the rate of the last hour, the file system of the data directory will be full within four hours."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreediskfilling
      - alert: DecreeHistoryFillsDisk
        expr: 'decree_disk_low_in_seconds > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The transaction history will fill the disk of {{ $labels.instance }} within a day"
          description: "At the rate of the last 15 minutes, and allowing for what expires, the transaction history fills the disk within a day. New transactions are rejected then."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreehistoryfillsdisk
      - alert: DecreeApplyLag
        expr: 'decree_log_apply_lag_entries > 1000'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} applies entries late"
          description: "A node has more than 1000 committed log entries that it has not applied. A leader then responds slowly, and a follower returns stale lists."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeapplylag
      - alert: DecreeFollowerBehind
        expr: 'max by (job, cluster) (decree_log_commit_index) - on (job, cluster) group_right () decree_log_commit_index > 5000'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is behind the others"
          description: "A node is more than 5000 log entries behind the cluster, and cannot help to commit until it has caught up."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreefollowerbehind
      - alert: DecreeLeaderChanges
        expr: 'max by (job, cluster) (changes(decree_term[15m])) > 3'
        labels: {severity: warning}
        annotations:
          summary: "Leadership changes often"
          description: "There were more than three elections in 15 minutes. Each one delays clients by about a second."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeleaderchanges
      - alert: DecreeBusy
        expr: 'sum by (job, cluster) (rate(decree_submissions_refused_total{reason="busy"}[5m])) > 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "New transactions are being rejected"
          description: "The leader has reached a capacity limit and rejects new transactions with BUSY. The libraries wait and retry."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreebusy
      - alert: DecreeBottleneck
        expr: 'max by (job, cluster, participant, server) (decree_participant_bottleneck or decree_server_bottleneck) == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.participant }}{{ $labels.server }} is a bottleneck"
          description: "For five minutes, transactions have waited to start or have been rejected with BUSY because it has no capacity left."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreebottleneck
      - alert: DecreeCertificateExpires
        expr: 'decree_certificate_expiry_timestamp_seconds - time() < 14 * 86400'
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires soon"
          description: "A node's certificate, or an authority that it trusts, expires within 14 days. After that, the node cannot make or accept connections."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreecertificateexpires
      - alert: DecreeBackupTooOld
        # The timestamp is 0 until a backup succeeds. The range keeps the result of a former leader that is down.
        expr: >-
          time() - max by (job, cluster) (max_over_time(decree_backup_last_success_timestamp_seconds[1h]))
          > 2 * max by (job, cluster) (decree_backup_interval_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "There is no recent backup"
          description: "No scheduled backup has succeeded within two intervals. Transactions are not affected."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreebackuptooold
      - alert: DecreeLostLog
        expr: 'max by (job, cluster) (decree_halted + decree_lost_log_findings) > 0'
        labels: {severity: critical}
        annotations:
          summary: "The cluster's log has lost commits"
          description: "A database or a node has commits that the log lacks. The cluster has halted, unless on_lost_log is warn. Run `decree status` before you act on any other alert."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreelostlog
      - alert: DecreeStrayCommits
        expr: 'max by (job, cluster, participant) (decree_participant_stray_commits) > 0'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.participant }} has commits that decree does not know"
          description: "A branch was probably committed by hand. The cluster keeps working."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreestraycommits
      - alert: DecreeOldBackups
        expr: 'max by (job, cluster) (decree_old_backups) > 0'
        labels: {severity: critical}
        annotations:
          summary: "The cluster started empty beside an earlier cluster's backups"
          description: "If the nodes lost their data, retried keys run a second time until you restore a backup. Run `decree status`."
          runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeoldbackups
