# Alerts for decree clusters, for Prometheus. They expect the nodes' operator addresses to
# be scraped as job "decree", and where there are several clusters, the targets of each to
# have a label "cluster". What each means, and what to do, is said in
# cmd/decree/OPERATIONS.md.
groups:
  - name: decree
    rules:
      - alert: DecreeNoLeader
        expr: '(sum by (job, cluster) (decree_leader) or 0 * count by (job, cluster) (up{job="decree"})) == 0 or absent(up{job="decree"})'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node leads"
          description: "No node drives transactions: nothing new is admitted, and nothing that is prepared hears its decision. Nothing is lost."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenoleader
      - alert: DecreeNodeDown
        expr: 'up{job="decree"} == 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A node cannot be scraped"
          description: "A node is down, or its operator address cannot be reached. The others go on while they are a majority."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenodedown
      - alert: DecreeQuorumAtRisk
        expr: 'sum by (job, cluster) (decree_leader_known) <= floor(max by (job, cluster) (decree_voters) / 2) + 1 and max by (job, cluster) (decree_voters) > 2'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "One more node lost stops the cluster"
          description: "Only just a majority of the voters is up and follows a leader."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreequorumatrisk
      - alert: DecreeDamage
        expr: 'max by (job, cluster) (decree_damaged_transactions) > 0'
        labels: {severity: critical}
        annotations:
          summary: "Branches ended against their decision"
          description: "A participant ended a prepared branch by itself, or lost it, so that a transaction is no longer atomic; or nobody can prove what became of a branch. decree cannot undo that."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreedamage
      - alert: DecreeUnfinishedOld
        expr: 'max by (job, cluster) (decree_unfinished_oldest_age_seconds) > 600'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A transaction is unfinished for long"
          description: "Some transaction waits for its decision, or for a participant to acknowledge it; its prepared branches hold their locks."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeunfinishedold
      - alert: DecreeParticipantDown
        expr: 'max by (job, cluster, participant) (decree_participant_down) == 1'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Participant {{ $labels.participant }} is down"
          description: "Deliveries to a participant fail one after the other. What it prepared stays locked there until it is back; transactions that do not touch it go on. Delivery is tried for ever."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeparticipantdown
      - alert: DecreeParticipantFailing
        expr: 'sum by (job, cluster, participant) (rate(decree_participant_calls_total{result="failed"}[5m])) / sum by (job, cluster, participant) (rate(decree_participant_calls_total[5m])) > 0.2'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Calls to {{ $labels.participant }} fail"
          description: "More than a fifth of the calls to a participant end without an answer, or with an error. A prepare that does aborts its transaction; a delivery is repeated."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeparticipantfailing
      - alert: DecreeParticipantCrowded
        expr: 'max by (job, cluster, participant) (decree_participant_unfinished_transactions) > 12000'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Participant {{ $labels.participant }} is owed much"
          description: "Unfinished transactions at a participant near the bound (`--max-unfinished-per-participant`, 16384 by default). Past it new transactions with it are refused as busy; others are not touched."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeparticipantcrowded
      - alert: DecreeAborts
        expr: 'sum by (job, cluster) (rate(decree_transactions_total{outcome="aborted", reason=~"unavailable|timeout"}[5m])) / sum by (job, cluster) (rate(decree_transactions_total[5m])) > 0.1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Transactions abort because participants do not answer"
          description: "More than a tenth of the transactions abort for want of an answer in time. Votes of no and aborts that clients asked for do not count."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeaborts
      - alert: DecreeSlowDecisions
        expr: 'histogram_quantile(0.99, sum by (job, cluster, le) (rate(decree_transaction_phase_seconds_bucket{phase="decision"}[5m]))) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Decisions take long to replicate"
          description: "The 99th percentile of the time from a decision's proposal until it is applied is above half a second. A healthy cluster takes some milliseconds."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeslowdecisions
      - alert: DecreeSlowDisk
        expr: 'histogram_quantile(0.99, sum by (job, cluster, instance, le) (rate(decree_log_write_seconds_bucket[5m]))) > 0.25'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes to the log of {{ $labels.instance }} are slow"
          description: "The 99th percentile of an append to a node's log, its fsync included, is above a quarter of a second. A node whose disk hangs for `--store-timeout` ends itself, so that another leads."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeslowdisk
      - alert: DecreeDiskLow
        expr: 'decree_disk_low == 1'
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "Below `--disk-headroom` a leader admits no new transactions; those under way end in the room of `--disk-reserve`."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreedisklow
      - alert: DecreeDiskFilling
        expr: 'predict_linear(decree_disk_free_bytes[1h], 4 * 3600) < 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full in four hours"
          description: "At the pace of the last hour the file system of a data directory is full within four hours."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreediskfilling
      - alert: DecreeHistoryFillsDisk
        expr: 'decree_disk_low_in_seconds > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The transaction history will fill the disk of {{ $labels.instance }} within a day"
          description: "At the rate of the last 15 minutes, and allowing for what expires, the transaction history fills the disk within a day. New transactions are rejected then."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreehistoryfillsdisk
      - alert: DecreeApplyLag
        expr: 'decree_log_apply_lag_entries > 1000'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} applies entries late"
          description: "A node has many committed entries before it that it has not applied. A leader in that state answers late; a follower's reads are old."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeapplylag
      - alert: DecreeFollowerBehind
        expr: 'max by (job, cluster) (decree_log_commit_index) - on (job, cluster) group_right () decree_log_commit_index > 5000'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is behind the others"
          description: "A node's log is far behind the cluster's. It counts little for the majority until it has caught up."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreefollowerbehind
      - alert: DecreeLeaderChanges
        expr: 'max by (job, cluster) (changes(decree_term[15m])) > 3'
        labels: {severity: warning}
        annotations:
          summary: "Leadership changes often"
          description: "The Raft term has risen more than three times in a quarter of an hour. Each election costs clients about a second."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeleaderchanges
      - alert: DecreeBusy
        expr: 'sum by (job, cluster) (rate(decree_submissions_refused_total{reason="busy"}[5m])) > 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "New transactions are refused"
          description: "The leader refuses new transactions past one of its bounds; clients are told when to come again, and the SDK does."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreebusy
      - alert: DecreeCertificateExpires
        expr: 'decree_certificate_expiry_timestamp_seconds - time() < 14 * 86400'
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires"
          description: "A certificate that a node uses, or an authority that it trusts, is good for less than 14 days. With an expired one the node is cut off from the others and from clients."
          runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreecertificateexpires
