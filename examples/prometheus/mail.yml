# Prometheus alerts for mailboxes. Load this file with rule_files. Its tests are in mail.test.yml.
# If several clusters share a Prometheus, give each its own "job" or "cluster" label.
groups:
  - name: pando-mail
    rules:
      - alert: PandoDeadLetters
        expr: max by (cluster, job, mailbox, cause) (increase(pando_mailbox_deaths_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "messages of {{ $labels.mailbox }} were set aside ({{ $labels.cause }})"
          todo: "pando dead-letters ls {{ $labels.mailbox }} says which and why; pando dead-letters redrive puts them back into the mailbox"
      - alert: PandoSickWorker
        expr: max by (cluster, job, mailbox) (pando_mailbox_sick_workers) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "a worker of {{ $labels.mailbox }} fails or crashes on one message after the other: a bad deploy, or a dependency is down"
          todo: "pando mailbox {{ $labels.mailbox }} names it; pando events shows its last error"
      - alert: PandoMailboxStuck
        expr: max by (cluster, job, mailbox) (pando_mailbox_oldest_age_seconds) > 300 and max by (cluster, job, mailbox) (rate(pando_mailbox_done_total[5m])) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "no message of {{ $labels.mailbox }} is being completed, although messages are waiting"
          todo: "pando mailbox {{ $labels.mailbox }} says what it waits for"
      - alert: PandoMailboxFilling
        expr: max by (cluster, job, mailbox) (pando_mailbox_bytes / pando_mailbox_limit_bytes) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mailbox }} holds more than 80 % of its max_bytes: once it is full, it refuses new messages"
          todo: "add workers (pando scale), or purge dead letters (pando dead-letters purge)"
