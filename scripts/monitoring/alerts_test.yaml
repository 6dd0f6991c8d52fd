# What fires each alert, and what does not: promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: DecreeNoLeader fires
    interval: 1m
    input_series:
      - {series: 'decree_leader{job="decree", instance="n1"}', values: '0x10'}
      - {series: 'decree_leader{job="decree", instance="n2"}', values: '0x10'}
      - {series: 'decree_leader{job="decree", instance="n3"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeNoLeader
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "No node leads"
              description: "No node drives transactions: nothing new is admitted, and nothing that is prepared hears its decision. Nothing is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenoleader
  - name: DecreeNoLeader fires with all nodes down
    interval: 1m
    input_series:
      - {series: 'up{job="decree", instance="n1"}', values: '0x10'}
      - {series: 'up{job="decree", instance="n2"}', values: '0x10'}
      - {series: 'up{job="decree", instance="n3"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeNoLeader
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "No node leads"
              description: "No node drives transactions: nothing new is admitted, and nothing that is prepared hears its decision. Nothing is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenoleader
  - name: DecreeNoLeader fires where nothing is scraped
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeNoLeader
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "No node leads"
              description: "No node drives transactions: nothing new is admitted, and nothing that is prepared hears its decision. Nothing is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenoleader
  - name: DecreeNoLeader fires for the cluster that nobody leads
    interval: 1m
    input_series:
      - {series: 'up{job="decree", cluster="a", instance="a1"}', values: '1x10'}
      - {series: 'decree_leader{job="decree", cluster="a", instance="a1"}', values: '1x10'}
      - {series: 'up{job="decree", cluster="b", instance="b1"}', values: '1x10'}
      - {series: 'decree_leader{job="decree", cluster="b", instance="b1"}', values: '0x10'}
      - {series: 'up{job="decree", cluster="c", instance="c1"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeNoLeader
        exp_alerts:
          - exp_labels: {"job": "decree", "cluster": "b", "severity": "critical"}
            exp_annotations:
              summary: "No node leads"
              description: "No node drives transactions: nothing new is admitted, and nothing that is prepared hears its decision. Nothing is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenoleader
          - exp_labels: {"job": "decree", "cluster": "c", "severity": "critical"}
            exp_annotations:
              summary: "No node leads"
              description: "No node drives transactions: nothing new is admitted, and nothing that is prepared hears its decision. Nothing is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenoleader
  - name: DecreeNoLeader is quiet
    interval: 1m
    input_series:
      - {series: 'up{job="decree", instance="n1"}', values: '1x10'}
      - {series: 'up{job="decree", instance="n2"}', values: '1x10'}
      - {series: 'decree_leader{job="decree", instance="n1"}', values: '1x10'}
      - {series: 'decree_leader{job="decree", instance="n2"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeNoLeader
        exp_alerts: []
  - name: DecreeNodeDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="decree", instance="n1"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeNodeDown
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n1", "severity": "warning"}
            exp_annotations:
              summary: "A node cannot be scraped"
              description: "A node is down, or its operator address cannot be reached. The others go on while they are a majority."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreenodedown
  - name: DecreeNodeDown is quiet
    interval: 1m
    input_series:
      - {series: 'up{job="decree", instance="n1"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeNodeDown
        exp_alerts: []
  - name: DecreeQuorumAtRisk fires
    interval: 1m
    input_series:
      - {series: 'decree_leader_known{job="decree", instance="n1"}', values: '1x20'}
      - {series: 'decree_leader_known{job="decree", instance="n2"}', values: '1x20'}
      - {series: 'decree_leader_known{job="decree", instance="n3"}', values: '0x20'}
      - {series: 'decree_voters{job="decree", instance="n1"}', values: '3x20'}
      - {series: 'decree_voters{job="decree", instance="n2"}', values: '3x20'}
      - {series: 'decree_voters{job="decree", instance="n3"}', values: '3x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeQuorumAtRisk
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "One more node lost stops the cluster"
              description: "Only just a majority of the voters is up and follows a leader."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreequorumatrisk
  - name: DecreeQuorumAtRisk is quiet
    interval: 1m
    input_series:
      - {series: 'decree_leader_known{job="decree", instance="n1"}', values: '1x20'}
      - {series: 'decree_leader_known{job="decree", instance="n2"}', values: '1x20'}
      - {series: 'decree_leader_known{job="decree", instance="n3"}', values: '1x20'}
      - {series: 'decree_voters{job="decree", instance="n1"}', values: '3x20'}
      - {series: 'decree_voters{job="decree", instance="n2"}', values: '3x20'}
      - {series: 'decree_voters{job="decree", instance="n3"}', values: '3x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeQuorumAtRisk
        exp_alerts: []
  - name: DecreeDamage fires
    interval: 1m
    input_series:
      - {series: 'decree_damaged_transactions{job="decree", instance="n1"}', values: '0 1x10'}
    alert_rule_test:
      - eval_time: 3m
        alertname: DecreeDamage
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "Branches ended against their decision"
              description: "A participant ended a prepared branch by itself, or lost it, so that a transaction is no longer atomic; or nobody can prove what became of a branch. decree cannot undo that."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreedamage
  - name: DecreeDamage is quiet
    interval: 1m
    input_series:
      - {series: 'decree_damaged_transactions{job="decree", instance="n1"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 3m
        alertname: DecreeDamage
        exp_alerts: []
  - name: DecreeUnfinishedOld fires
    interval: 1m
    input_series:
      - {series: 'decree_unfinished_oldest_age_seconds{job="decree", instance="n1"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DecreeUnfinishedOld
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "warning"}
            exp_annotations:
              summary: "A transaction is unfinished for long"
              description: "Some transaction waits for its decision, or for a participant to acknowledge it; its prepared branches hold their locks."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeunfinishedold
  - name: DecreeUnfinishedOld is quiet
    interval: 1m
    input_series:
      - {series: 'decree_unfinished_oldest_age_seconds{job="decree", instance="n1"}', values: '30x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DecreeUnfinishedOld
        exp_alerts: []
  - name: DecreeParticipantDown fires
    interval: 1m
    input_series:
      - {series: 'decree_participant_down{job="decree", instance="n1", participant="bank-a"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeParticipantDown
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "bank-a", "severity": "critical"}
            exp_annotations:
              summary: "Participant bank-a is down"
              description: "Deliveries to a participant fail one after the other. What it prepared stays locked there until it is back; transactions that do not touch it go on. Delivery is tried for ever."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeparticipantdown
  - name: DecreeParticipantDown is quiet
    interval: 1m
    input_series:
      - {series: 'decree_participant_down{job="decree", instance="n1", participant="bank-a"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeParticipantDown
        exp_alerts: []
  - name: DecreeParticipantFailing fires
    interval: 1m
    input_series:
      - {series: 'decree_participant_calls_total{job="decree", instance="n1", participant="bank-a", operation="prepare", result="failed"}', values: '0+60x30'}
      - {series: 'decree_participant_calls_total{job="decree", instance="n1", participant="bank-a", operation="prepare", result="yes"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DecreeParticipantFailing
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "bank-a", "severity": "warning"}
            exp_annotations:
              summary: "Calls to bank-a fail"
              description: "More than a fifth of the calls to a participant end without an answer, or with an error. A prepare that does aborts its transaction; a delivery is repeated."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeparticipantfailing
  - name: DecreeParticipantFailing is quiet
    interval: 1m
    input_series:
      - {series: 'decree_participant_calls_total{job="decree", instance="n1", participant="bank-a", operation="prepare", result="failed"}', values: '0+1x30'}
      - {series: 'decree_participant_calls_total{job="decree", instance="n1", participant="bank-a", operation="prepare", result="yes"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DecreeParticipantFailing
        exp_alerts: []
  - name: DecreeParticipantCrowded fires
    interval: 1m
    input_series:
      - {series: 'decree_participant_unfinished_transactions{job="decree", instance="n1", participant="bank-a"}', values: '15000x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeParticipantCrowded
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "bank-a", "severity": "warning"}
            exp_annotations:
              summary: "Participant bank-a is owed much"
              description: "Unfinished transactions at a participant near the bound (`--max-unfinished-per-participant`, 16384 by default). Past it new transactions with it are refused as busy; others are not touched."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeparticipantcrowded
  - name: DecreeParticipantCrowded is quiet
    interval: 1m
    input_series:
      - {series: 'decree_participant_unfinished_transactions{job="decree", instance="n1", participant="bank-a"}', values: '100x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeParticipantCrowded
        exp_alerts: []
  - name: DecreeAborts fires
    interval: 1m
    input_series:
      - {series: 'decree_transactions_total{job="decree", instance="n1", outcome="aborted", reason="timeout"}', values: '0+60x40'}
      - {series: 'decree_transactions_total{job="decree", instance="n1", outcome="committed", reason="none"}', values: '0+120x40'}
    alert_rule_test:
      - eval_time: 25m
        alertname: DecreeAborts
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "warning"}
            exp_annotations:
              summary: "Transactions abort because participants do not answer"
              description: "More than a tenth of the transactions abort for want of an answer in time. Votes of no and aborts that clients asked for do not count."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeaborts
  - name: DecreeAborts is quiet
    interval: 1m
    input_series:
      - {series: 'decree_transactions_total{job="decree", instance="n1", outcome="aborted", reason="vote"}', values: '0+60x40'}
      - {series: 'decree_transactions_total{job="decree", instance="n1", outcome="aborted", reason="timeout"}', values: '0x40'}
      - {series: 'decree_transactions_total{job="decree", instance="n1", outcome="committed", reason="none"}', values: '0+120x40'}
    alert_rule_test:
      - eval_time: 25m
        alertname: DecreeAborts
        exp_alerts: []
  - name: DecreeSlowDecisions fires
    interval: 1m
    input_series:
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="0.1"}', values: '0+0x40'}
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="0.6"}', values: '0+0x40'}
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="1"}', values: '0+60x40'}
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="+Inf"}', values: '0+60x40'}
    alert_rule_test:
      - eval_time: 25m
        alertname: DecreeSlowDecisions
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "warning"}
            exp_annotations:
              summary: "Decisions take long to replicate"
              description: "The 99th percentile of the time from a decision's proposal until it is applied is above half a second. A healthy cluster takes some milliseconds."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeslowdecisions
  - name: DecreeSlowDecisions is quiet
    interval: 1m
    input_series:
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="0.1"}', values: '0+60x40'}
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="0.6"}', values: '0+60x40'}
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="1"}', values: '0+60x40'}
      - {series: 'decree_transaction_phase_seconds_bucket{job="decree", instance="n1", phase="decision", le="+Inf"}', values: '0+60x40'}
    alert_rule_test:
      - eval_time: 25m
        alertname: DecreeSlowDecisions
        exp_alerts: []
  - name: DecreeSlowDisk fires
    interval: 1m
    input_series:
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="0.125"}', values: '0+0x40'}
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="0.25"}', values: '0+0x40'}
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="0.5"}', values: '0+60x40'}
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="+Inf"}', values: '0+60x40'}
    alert_rule_test:
      - eval_time: 25m
        alertname: DecreeSlowDisk
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n1", "severity": "warning"}
            exp_annotations:
              summary: "Writes to the log of n1 are slow"
              description: "The 99th percentile of an append to a node's log, its fsync included, is above a quarter of a second. A node whose disk hangs for `--store-timeout` ends itself, so that another leads."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeslowdisk
  - name: DecreeSlowDisk is quiet
    interval: 1m
    input_series:
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="0.125"}', values: '0+60x40'}
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="0.25"}', values: '0+60x40'}
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="0.5"}', values: '0+60x40'}
      - {series: 'decree_log_write_seconds_bucket{job="decree", instance="n1", le="+Inf"}', values: '0+60x40'}
    alert_rule_test:
      - eval_time: 25m
        alertname: DecreeSlowDisk
        exp_alerts: []
  - name: DecreeDiskLow fires
    interval: 1m
    input_series:
      - {series: 'decree_disk_low{job="decree", instance="n1"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeDiskLow
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n1", "severity": "critical"}
            exp_annotations:
              summary: "The disk of n1 is nearly full"
              description: "Below `--disk-headroom` a leader admits no new transactions; those under way end in the room of `--disk-reserve`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreedisklow
  - name: DecreeDiskLow is quiet
    interval: 1m
    input_series:
      - {series: 'decree_disk_low{job="decree", instance="n1"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeDiskLow
        exp_alerts: []
  - name: DecreeDiskFilling fires
    interval: 1m
    input_series:
      - {series: 'decree_disk_free_bytes{job="decree", instance="n1"}', values: '10000000000-50000000x120'}
    alert_rule_test:
      - eval_time: 110m
        alertname: DecreeDiskFilling
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n1", "severity": "warning"}
            exp_annotations:
              summary: "The disk of n1 is full in four hours"
              description: "At the pace of the last hour the file system of a data directory is full within four hours."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreediskfilling
  - name: DecreeDiskFilling is quiet
    interval: 1m
    input_series:
      - {series: 'decree_disk_free_bytes{job="decree", instance="n1"}', values: '10000000000x120'}
    alert_rule_test:
      - eval_time: 110m
        alertname: DecreeDiskFilling
        exp_alerts: []
  - name: DecreeHistoryFillsDisk fires
    interval: 1m
    input_series:
      - {series: 'decree_disk_low_in_seconds{job="decree", instance="n1"}', values: '36000x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: DecreeHistoryFillsDisk
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n1", "severity": "warning"}
            exp_annotations:
              summary: "The transaction history will fill the disk of n1 within a day"
              description: "At the rate of the last 15 minutes, and allowing for what expires, the transaction history fills the disk within a day. New transactions are rejected then."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreehistoryfillsdisk
  - name: DecreeHistoryFillsDisk is quiet
    interval: 1m
    input_series:
      - {series: 'decree_disk_low_in_seconds{job="decree", instance="n1"}', values: '0x10 36000x5 0x15'}
    alert_rule_test:
      - eval_time: 16m
        alertname: DecreeHistoryFillsDisk
        exp_alerts: []
  - name: DecreeApplyLag fires
    interval: 1m
    input_series:
      - {series: 'decree_log_apply_lag_entries{job="decree", instance="n1"}', values: '5000x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeApplyLag
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n1", "severity": "warning"}
            exp_annotations:
              summary: "n1 applies entries late"
              description: "A node has many committed entries before it that it has not applied. A leader in that state answers late; a follower's reads are old."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeapplylag
  - name: DecreeApplyLag is quiet
    interval: 1m
    input_series:
      - {series: 'decree_log_apply_lag_entries{job="decree", instance="n1"}', values: '3x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeApplyLag
        exp_alerts: []
  - name: DecreeFollowerBehind fires
    interval: 1m
    input_series:
      - {series: 'decree_log_commit_index{job="decree", instance="n1"}', values: '20000x20'}
      - {series: 'decree_log_commit_index{job="decree", instance="n2"}', values: '20000x20'}
      - {series: 'decree_log_commit_index{job="decree", instance="n3"}', values: '100x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeFollowerBehind
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n3", "severity": "warning"}
            exp_annotations:
              summary: "n3 is behind the others"
              description: "A node's log is far behind the cluster's. It counts little for the majority until it has caught up."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreefollowerbehind
  - name: DecreeFollowerBehind is quiet
    interval: 1m
    input_series:
      - {series: 'decree_log_commit_index{job="decree", instance="n1"}', values: '20000x20'}
      - {series: 'decree_log_commit_index{job="decree", instance="n2"}', values: '20000x20'}
      - {series: 'decree_log_commit_index{job="decree", instance="n3"}', values: '20000x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeFollowerBehind
        exp_alerts: []
  - name: DecreeFollowerBehind does not compare clusters
    interval: 1m
    input_series:
      - {series: 'decree_log_commit_index{job="decree", cluster="a", instance="a1"}', values: '20000x20'}
      - {series: 'decree_log_commit_index{job="decree", cluster="b", instance="b1"}', values: '100x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeFollowerBehind
        exp_alerts: []
  - name: DecreeLeaderChanges fires
    interval: 1m
    input_series:
      - {series: 'decree_term{job="decree", instance="n1"}', values: '1+1x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DecreeLeaderChanges
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "warning"}
            exp_annotations:
              summary: "Leadership changes often"
              description: "The Raft term has risen more than three times in a quarter of an hour. Each election costs clients about a second."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreeleaderchanges
  - name: DecreeLeaderChanges is quiet
    interval: 1m
    input_series:
      - {series: 'decree_term{job="decree", instance="n1"}', values: '7x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DecreeLeaderChanges
        exp_alerts: []
  - name: DecreeBusy fires
    interval: 1m
    input_series:
      - {series: 'decree_submissions_refused_total{job="decree", instance="n1", reason="busy"}', values: '0+600x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: DecreeBusy
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "warning"}
            exp_annotations:
              summary: "New transactions are refused"
              description: "The leader refuses new transactions past one of its bounds; clients are told when to come again, and the SDK does."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreebusy
  - name: DecreeBusy is quiet
    interval: 1m
    input_series:
      - {series: 'decree_submissions_refused_total{job="decree", instance="n1", reason="busy"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: DecreeBusy
        exp_alerts: []
  - name: DecreeCertificateExpires fires
    interval: 1m
    input_series:
      - {series: 'decree_certificate_expiry_timestamp_seconds{job="decree", instance="n1", use="certificate", subject="CN=n1"}', values: '86400x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeCertificateExpires
        exp_alerts:
          - exp_labels: {"job": "decree", "instance": "n1", "use": "certificate", "subject": "CN=n1", "severity": "warning"}
            exp_annotations:
              summary: "A certificate of n1 expires"
              description: "A certificate that a node uses, or an authority that it trusts, is good for less than 14 days. With an expired one the node is cut off from the others and from clients."
              runbook_url: https://github.com/decree-tx/decree/blob/main/cmd/decree/OPERATIONS.md#decreecertificateexpires
  - name: DecreeCertificateExpires is quiet
    interval: 1m
    input_series:
      - {series: 'decree_certificate_expiry_timestamp_seconds{job="decree", instance="n1", use="certificate", subject="CN=n1"}', values: '8640000x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeCertificateExpires
        exp_alerts: []
