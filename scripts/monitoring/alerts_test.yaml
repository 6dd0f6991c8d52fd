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
              summary: "The cluster has no leader"
              description: "The cluster accepts no transactions, and prepared branches keep their locks. No data is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenoleader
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
              summary: "The cluster has no leader"
              description: "The cluster accepts no transactions, and prepared branches keep their locks. No data is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenoleader
  - name: DecreeNoLeader fires where nothing is scraped
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeNoLeader
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "The cluster has no leader"
              description: "The cluster accepts no transactions, and prepared branches keep their locks. No data is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenoleader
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
              summary: "The cluster has no leader"
              description: "The cluster accepts no transactions, and prepared branches keep their locks. No data is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenoleader
          - exp_labels: {"job": "decree", "cluster": "c", "severity": "critical"}
            exp_annotations:
              summary: "The cluster has no leader"
              description: "The cluster accepts no transactions, and prepared branches keep their locks. No data is lost."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenoleader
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
              description: "A node is down, or its operator address is unreachable. The cluster keeps working as long as a majority is running."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenodedown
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
              summary: "The cluster may stop if one more node fails"
              description: "The cluster has no node to spare: a node is down or not replicating, could not lead or restart, or there are only two voters. Run `decree status`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreequorumatrisk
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
  - name: DecreeQuorumAtRisk follows the failure tolerance
    interval: 1m
    input_series:
      - {series: 'decree_voters{job="decree", cluster="lacks-secret", instance="n1"}', values: '3x20'}
      - {series: 'decree_failure_tolerance{job="decree", cluster="lacks-secret", instance="n1"}', values: '0x20'}
      - {series: 'decree_voters{job="decree", cluster="two-voters", instance="n1"}', values: '2x20'}
      - {series: 'decree_failure_tolerance{job="decree", cluster="two-voters", instance="n1"}', values: '0x20'}
      - {series: 'decree_voters{job="decree", cluster="single", instance="n1"}', values: '1x20'}
      - {series: 'decree_failure_tolerance{job="decree", cluster="single", instance="n1"}', values: '0x20'}
      - {series: 'decree_voters{job="decree", cluster="restarted", instance="n1"}', values: '3x20'}
      - {series: 'decree_failure_tolerance{job="decree", cluster="restarted", instance="n1"}', values: '1x7 0x3 1x9'}
      - {series: 'decree_voters{job="decree", cluster="one-cut-off", instance="n1"}', values: '5x20'}
      - {series: 'decree_failure_tolerance{job="decree", cluster="one-cut-off", instance="n1"}', values: '1x20'}
      - {series: 'decree_failure_tolerance{job="decree", cluster="one-cut-off", instance="n2"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeQuorumAtRisk
        exp_alerts: []
      - eval_time: 10m
        alertname: DecreeQuorumAtRisk
        exp_alerts:
          - exp_labels: {"job": "decree", "cluster": "lacks-secret", "severity": "critical"}
            exp_annotations:
              summary: "The cluster may stop if one more node fails"
              description: "The cluster has no node to spare: a node is down or not replicating, could not lead or restart, or there are only two voters. Run `decree status`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreequorumatrisk
          - exp_labels: {"job": "decree", "cluster": "two-voters", "severity": "critical"}
            exp_annotations:
              summary: "The cluster may stop if one more node fails"
              description: "The cluster has no node to spare: a node is down or not replicating, could not lead or restart, or there are only two voters. Run `decree status`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreequorumatrisk
  - name: DecreeNodeCheckFailed names only the node that is cut off
    interval: 1m
    input_series:
      - {series: 'decree_leader_known{job="decree", instance="n1"}', values: '1x20'}
      - {series: 'decree_leader_known{job="decree", instance="n2"}', values: '0x20'}
      - {series: 'decree_member_check_failed{job="decree", instance="n1", member="n1", check="replicating"}', values: '0x20'}
      - {series: 'decree_member_check_failed{job="decree", instance="n1", member="n2", check="replicating"}', values: '1x20'}
      - {series: 'decree_member_check_failed{job="decree", instance="n2", member="n1", check="replicating"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeNodeCheckFailed
        exp_alerts: []
      - eval_time: 10m
        alertname: DecreeNodeCheckFailed
        exp_alerts:
          - exp_labels: {"job": "decree", "member": "n2", "check": "replicating", "severity": "warning"}
            exp_annotations:
              summary: "Node n2 fails the check replicating"
              description: "A node is not replicating, could not work as the leader, or could not restart. Run `decree status` for the reason, and do not restart any node before then."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreenodecheckfailed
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
              summary: "A transaction is damaged"
              description: "A participant ended a branch against the decision or cannot prove how it ended, so a transaction may no longer be atomic. An operator must repair the data."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreedamage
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
              summary: "A transaction has been unfinished for more than ten minutes"
              description: "A transaction is waiting for its decision or for a participant to acknowledge it. Its prepared branches hold their locks."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeunfinishedold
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
              description: "Deliveries to a participant keep failing, and its prepared branches stay locked. decree retries indefinitely. Transactions that do not use it are not affected."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantdown
  - name: DecreeParticipantDown is quiet
    interval: 1m
    input_series:
      - {series: 'decree_participant_down{job="decree", instance="n1", participant="bank-a"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeParticipantDown
        exp_alerts: []
  - name: DecreeParticipantUnsafe fires
    interval: 1m
    input_series:
      - {series: 'decree_participant_findings{job="decree", instance="n1", participant="bank-a"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeParticipantUnsafe
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "bank-a", "severity": "critical"}
            exp_annotations:
              summary: "Participant bank-a could lose commits"
              description: "A participant has a finding that its registration does not accept, such as relaxed durability or an asynchronous standby. Some findings stop its transactions."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantunsafe
  - name: DecreeParticipantUnsafe is quiet
    interval: 1m
    input_series:
      - {series: 'decree_participant_findings{job="decree", instance="n1", participant="bank-a"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeParticipantUnsafe
        exp_alerts: []
  - name: DecreeDeliveriesSetAside fires
    interval: 1m
    input_series:
      - {series: 'decree_participant_deliveries_set_aside{job="decree", instance="n1", participant="bank-a"}', values: '3x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: DecreeDeliveriesSetAside
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "bank-a", "severity": "warning"}
            exp_annotations:
              summary: "Deliveries to bank-a need attention"
              description: "Some deliveries keep failing although their participant is up. decree retries them slowly, and they do not delay other transactions."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreedeliveriessetaside
  - name: DecreeDeliveriesSetAside is quiet
    interval: 1m
    input_series:
      - {series: 'decree_participant_deliveries_set_aside{job="decree", instance="n1", participant="bank-a"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: DecreeDeliveriesSetAside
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
              description: "More than 20% of the calls to a participant fail or time out. A failed prepare aborts its transaction, and a failed delivery is retried."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantfailing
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
              summary: "Participant bank-a has many unfinished transactions"
              description: "A participant is close to `max_unfinished_per_participant` (16384 by default). At that limit, decree rejects new transactions that use it."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantcrowded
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
              summary: "Transactions abort because participants do not respond"
              description: "More than 10% of transactions abort because a participant is unavailable or a timeout expires. Rejections by participants and aborts by clients are not counted."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeaborts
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
              summary: "Decisions are slow to replicate"
              description: "The 99th percentile of the time to replicate a decision is above 500 ms. A few milliseconds are normal."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeslowdecisions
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
              description: "The 99th percentile of a node's log writes, including the fsync, is above 250 ms. The node exits if one write takes `store_timeout`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeslowdisk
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
              description: "A leader with low disk space rejects new transactions. Transactions in progress finish in the space of `disk_reserve`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreedisklow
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
              summary: "The disk of n1 will be full within four hours"
              description: "At the rate of the last hour, the file system of the data directory will be full within four hours."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreediskfilling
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
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreehistoryfillsdisk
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
              description: "A node has more than 1000 committed log entries that it has not applied. A leader then responds slowly, and a follower returns stale lists."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeapplylag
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
              description: "A node is more than 5000 log entries behind the cluster, and cannot help to commit until it has caught up."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreefollowerbehind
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
              description: "There were more than three elections in 15 minutes. Each one delays clients by about a second."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeleaderchanges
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
              summary: "New transactions are being rejected"
              description: "The leader has reached a capacity limit and rejects new transactions with BUSY. The libraries wait and retry."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreebusy
  - name: DecreeBusy is quiet
    interval: 1m
    input_series:
      - {series: 'decree_submissions_refused_total{job="decree", instance="n1", reason="busy"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: DecreeBusy
        exp_alerts: []
  - name: DecreeBottleneck fires
    interval: 1m
    input_series:
      - {series: 'decree_participant_bottleneck{job="decree", instance="n1", participant="orders"}', values: '1x10'}
      - {series: 'decree_server_bottleneck{job="decree", instance="n1", server="db1:5432"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeBottleneck
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "orders", "severity": "warning"}
            exp_annotations:
              summary: "orders is a bottleneck"
              description: "For five minutes, transactions have waited to start or have been rejected with BUSY because it has no capacity left."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreebottleneck
          - exp_labels: {"job": "decree", "server": "db1:5432", "severity": "warning"}
            exp_annotations:
              summary: "db1:5432 is a bottleneck"
              description: "For five minutes, transactions have waited to start or have been rejected with BUSY because it has no capacity left."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreebottleneck
  - name: DecreeBottleneck is quiet during a burst
    interval: 1m
    input_series:
      - {series: 'decree_participant_bottleneck{job="decree", instance="n1", participant="orders"}', values: '0x7 1x3'}
      - {series: 'decree_server_bottleneck{job="decree", instance="n1", server="db1:5432"}', values: '0x7 1x3'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DecreeBottleneck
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
              summary: "A certificate of n1 expires soon"
              description: "A node's certificate, or an authority that it trusts, expires within 14 days. After that, the node cannot make or accept connections."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreecertificateexpires
  - name: DecreeCertificateExpires is quiet
    interval: 1m
    input_series:
      - {series: 'decree_certificate_expiry_timestamp_seconds{job="decree", instance="n1", use="certificate", subject="CN=n1"}', values: '8640000x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: DecreeCertificateExpires
        exp_alerts: []
  - name: DecreeRequestsFailing adds up nodes and reasons, and names the most common reason of its own cluster
    interval: 1m
    input_series:
      - {series: 'decree_failing_requests{job="decree", instance="n1", request="keyed submit", reason="KEYS_LOST"}', values: '2x10'}
      - {series: 'decree_failing_requests{job="decree", instance="n2", request="keyed submit", reason="KEYS_LOST"}', values: '2x10'}
      - {series: 'decree_failing_requests{job="decree", instance="n2", request="keyed submit", reason="BUSY"}', values: '3x10'}
      - {series: 'decree_failing_requests{job="decree", cluster="b", instance="b1", request="keyed submit", reason="NOT_LEADER"}', values: '90x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: DecreeRequestsFailing
        exp_alerts:
          - exp_labels: {"job": "decree", "request": "keyed submit", "severity": "critical"}
            exp_annotations:
              summary: "Most keyed submit requests are failing"
              description: "The most common reason is KEYS_LOST. Run `decree status` for the error message."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreerequestsfailing
          - exp_labels: {"job": "decree", "cluster": "b", "request": "keyed submit", "severity": "critical"}
            exp_annotations:
              summary: "Most keyed submit requests are failing"
              description: "The most common reason is NOT_LEADER. Run `decree status` for the error message."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreerequestsfailing
  - name: DecreeRequestsFailing ignores a typo and a short outage
    interval: 1m
    input_series:
      - {series: 'decree_failing_requests{job="decree", instance="n1", request="submit", reason="UNKNOWN_PARTICIPANT"}', values: '1x10'}
      - {series: 'decree_failing_requests{job="decree", instance="n1", request="commit", reason="NOT_LEADER"}', values: '_ 500 stale'}
    alert_rule_test:
      - {eval_time: 1m, alertname: DecreeRequestsFailing, exp_alerts: []}
      - {eval_time: 2m, alertname: DecreeRequestsFailing, exp_alerts: []}
  - name: DecreeBackupTooOld fires if backups stop or never succeed, but not after a failover or when they are turned off
    interval: 1m
    input_series:
      - {series: 'decree_backup_interval_seconds{job="decree", cluster="never", instance="n1"}', values: '600x90'}
      - {series: 'decree_backup_last_success_timestamp_seconds{job="decree", cluster="never", instance="n1"}', values: '0x90'}
      - {series: 'decree_backup_interval_seconds{job="decree", cluster="stopped", instance="n1"}', values: '600x90'}
      - {series: 'decree_backup_last_success_timestamp_seconds{job="decree", cluster="stopped", instance="n1"}', values: '0+60x30 1800x60'}
      - {series: 'decree_backup_interval_seconds{job="decree", cluster="failover", instance="n2"}', values: '600x90'}
      - {series: 'decree_backup_last_success_timestamp_seconds{job="decree", cluster="failover", instance="n1"}', values: '0+60x20 stale'}
      - {series: 'decree_backup_last_success_timestamp_seconds{job="decree", cluster="failover", instance="n2"}', values: '0x42 2580+60x47'}
      - {series: 'decree_backup_interval_seconds{job="decree", cluster="off", instance="n1"}', values: '600x10 stale'}
      - {series: 'decree_backup_last_success_timestamp_seconds{job="decree", cluster="off", instance="n1"}', values: '0x10 stale'}
    alert_rule_test:
      - {eval_time: 30m, alertname: DecreeBackupTooOld, exp_alerts: []}
      - eval_time: 40m
        alertname: DecreeBackupTooOld
        exp_alerts:
          - exp_labels: {"job": "decree", "cluster": "never", "severity": "warning"}
            exp_annotations: &backup
              summary: "There is no recent backup"
              description: "No scheduled backup has succeeded within two intervals. Transactions are not affected."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreebackuptooold
      - eval_time: 70m
        alertname: DecreeBackupTooOld
        exp_alerts:
          - {exp_labels: {"job": "decree", "cluster": "never", "severity": "warning"}, exp_annotations: *backup}
          - {exp_labels: {"job": "decree", "cluster": "stopped", "severity": "warning"}, exp_annotations: *backup}
  - name: DecreeLostLog fires at once, and ends with a dismissal
    interval: 1m
    input_series:
      - {series: 'decree_halted{job="decree", instance="n1"}', values: '0 0 1 1 0 0'}
      - {series: 'decree_lost_log_findings{job="decree", instance="n1"}', values: '0 0 1 1 0 0'}
    alert_rule_test:
      - {eval_time: 1m, alertname: DecreeLostLog, exp_alerts: []}
      - eval_time: 2m
        alertname: DecreeLostLog
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "The cluster's log has lost commits"
              description: "A database or a node has commits that the log lacks. The cluster has halted, unless on_lost_log is warn. Run `decree status` before you act on any other alert."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreelostlog
      - {eval_time: 5m, alertname: DecreeLostLog, exp_alerts: []}
  - name: DecreeStrayCommits fires at once, and ends with a dismissal
    interval: 1m
    input_series:
      - {series: 'decree_participant_stray_commits{job="decree", instance="n1", participant="orders"}', values: '0 0 1 1 0 0'}
    alert_rule_test:
      - {eval_time: 1m, alertname: DecreeStrayCommits, exp_alerts: []}
      - eval_time: 2m
        alertname: DecreeStrayCommits
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "orders", "severity": "warning"}
            exp_annotations:
              summary: "orders has commits that decree does not know"
              description: "A branch was probably committed by hand. The cluster keeps working."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreestraycommits
      - {eval_time: 5m, alertname: DecreeStrayCommits, exp_alerts: []}
  - name: DecreeOldBackups fires at once, and ends with a dismissal
    interval: 1m
    input_series:
      - {series: 'decree_old_backups{job="decree", instance="n1"}', values: '0 0 1 1 0 0'}
    alert_rule_test:
      - {eval_time: 1m, alertname: DecreeOldBackups, exp_alerts: []}
      - eval_time: 2m
        alertname: DecreeOldBackups
        exp_alerts:
          - exp_labels: {"job": "decree", "severity": "critical"}
            exp_annotations:
              summary: "The cluster started empty beside an earlier cluster's backups"
              description: "If the nodes lost their data, retried keys run a second time until you restore a backup. Run `decree status`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeoldbackups
      - {eval_time: 5m, alertname: DecreeOldBackups, exp_alerts: []}
  - name: DecreeParticipantPaused fires after an hour in which the leader fails, and ends with the pause
    interval: 1m
    input_series:
      - {series: 'decree_participant_paused{job="decree", instance="n1", participant="orders"}', values: '1x29 stale'}
      - {series: 'decree_participant_paused{job="decree", instance="n2", participant="orders"}', values: '1x65 0x5'}
      - {series: 'decree_participant_paused{job="decree", instance="n2", participant="stock"}', values: '0x70'}
      - {series: 'decree_leader_known{job="decree", instance="n1"}', values: '1x29 stale'}
      - {series: 'decree_leader_known{job="decree", instance="n2"}', values: '1x29 0 0 1x38'}
    alert_rule_test:
      - {eval_time: 59m, alertname: DecreeParticipantPaused, exp_alerts: []}
      - eval_time: 61m
        alertname: DecreeParticipantPaused
        exp_alerts:
          - exp_labels: {"job": "decree", "participant": "orders", "severity": "warning"}
            exp_annotations:
              summary: "Participant orders has been paused for more than an hour"
              description: "decree rejects new transactions that use the participant. An operator has paused it, or decree has after a restore of its database. `decree status` says who and why, and the pause lasts until `decree participant resume`."
              runbook_url: https://github.com/decree-tx/decree/blob/main/docs/operate/runbooks.md#decreeparticipantpaused
      - {eval_time: 66m, alertname: DecreeParticipantPaused, exp_alerts: []}
  - name: DecreeParticipantPaused ignores a node that was cut off during a short pause
    interval: 1m
    input_series:
      - {series: 'decree_participant_paused{job="decree", instance="n1", participant="orders"}', values: '1x10 0x60'}
      - {series: 'decree_participant_paused{job="decree", instance="n2", participant="orders"}', values: '1x70'}
      - {series: 'decree_leader_known{job="decree", instance="n1"}', values: '1x70'}
      - {series: 'decree_leader_known{job="decree", instance="n2"}', values: '1x5 0x65'}
    alert_rule_test:
      - {eval_time: 70m, alertname: DecreeParticipantPaused, exp_alerts: []}
