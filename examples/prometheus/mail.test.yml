# promtool test rules mail.test.yml
rule_files: [mail.yml]
evaluation_interval: 1m
tests:
  # Three messages die within two minutes; ten minutes later nothing is new.
  - interval: 1m
    input_series:
      - series: 'pando_mailbox_deaths_total{mailbox="/shop/orders",cause="attempts"}'
        values: "0 0 1 3 3x30"
      - series: 'pando_mailbox_deaths_total{mailbox="/shop/orders",cause="rejected"}'
        values: "0x40"
    alert_rule_test:
      - eval_time: 1m
        alertname: PandoDeadLetters
        exp_alerts: []
      - eval_time: 4m
        alertname: PandoDeadLetters
        exp_alerts:
          - exp_labels: { mailbox: /shop/orders, cause: attempts, severity: warning }
            exp_annotations:
              summary: messages of /shop/orders were set aside (attempts)
              todo: >-
                pando dead-letters ls /shop/orders says which and why; pando dead-letters redrive puts them back into the mailbox
      - eval_time: 20m
        alertname: PandoDeadLetters
        exp_alerts: []
  # A worker is sick for three minutes; every voter says so.
  - interval: 1m
    input_series:
      - series: 'pando_mailbox_sick_workers{mailbox="/shop/orders",instance="n1"}'
        values: "0 1 1 1 0x10"
      - series: 'pando_mailbox_sick_workers{mailbox="/shop/orders",instance="n2"}'
        values: "0 1 1 1 0x10"
    alert_rule_test:
      - eval_time: 1m
        alertname: PandoSickWorker
        exp_alerts: []
      - eval_time: 3m
        alertname: PandoSickWorker
        exp_alerts:
          - exp_labels: { mailbox: /shop/orders, severity: critical }
            exp_annotations:
              summary: "a worker of /shop/orders fails or crashes on one message after the other: a bad deploy, or a dependency is down"
              todo: "pando mailbox /shop/orders names it; pando events shows its last error"
      - eval_time: 6m
        alertname: PandoSickWorker
        exp_alerts: []
  # Nothing is done and a message grows old; then the same with work going on.
  - interval: 1m
    input_series:
      - series: 'pando_mailbox_oldest_age_seconds{mailbox="/shop/orders"}'
        values: "0+60x30"
      - series: 'pando_mailbox_done_total{mailbox="/shop/orders"}'
        values: "7x30"
      - series: 'pando_mailbox_oldest_age_seconds{mailbox="/shop/busy"}'
        values: "0+60x30"
      - series: 'pando_mailbox_done_total{mailbox="/shop/busy"}'
        values: "0+1x30"
    alert_rule_test:
      - eval_time: 5m
        alertname: PandoMailboxStuck
        exp_alerts: []
      - eval_time: 12m
        alertname: PandoMailboxStuck
        exp_alerts:
          - exp_labels: { mailbox: /shop/orders, severity: warning }
            exp_annotations:
              summary: no message of /shop/orders is being completed, although messages are waiting
              todo: pando mailbox /shop/orders says what it waits for
  # It fills up.
  - interval: 1m
    input_series:
      - series: 'pando_mailbox_bytes{mailbox="/shop/orders"}'
        values: "10 50 85 90 95 95x20"
      - series: 'pando_mailbox_limit_bytes{mailbox="/shop/orders"}'
        values: "100x30"
    alert_rule_test:
      - eval_time: 4m
        alertname: PandoMailboxFilling
        exp_alerts: []
      - eval_time: 9m
        alertname: PandoMailboxFilling
        exp_alerts:
          - exp_labels: { mailbox: /shop/orders, severity: warning }
            exp_annotations:
              summary: "/shop/orders holds more than 80 % of its max_bytes: once it is full, it refuses new messages"
              todo: add workers (pando scale), or purge dead letters (pando dead-letters purge)
