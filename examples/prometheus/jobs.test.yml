# promtool test rules jobs.test.yml
rule_files: [jobs.yml]
evaluation_interval: 5m
tests:
  # A run fails, and a later one succeeds.
  - interval: 5m
    input_series:
      - series: 'pando_job_failed{path="/office/backup",instance="n1"}'
        values: "0 1 1 0"
      - series: 'pando_job_failed{path="/office/backup",instance="n2"}'
        values: "0 1 1 0"
    alert_rule_test:
      - eval_time: 10m
        alertname: PandoJobFailed
        exp_alerts:
          - exp_labels: { path: /office/backup, severity: warning }
            exp_annotations:
              summary: the job /office/backup has failed
              todo: pando explain /office/backup says why; pando job run /office/backup runs it again
      - eval_time: 15m
        alertname: PandoJobFailed
        exp_alerts: []
  # The backup has a time every two hours. Its run of 2:00 hangs until 5:00.
  # The prices have a time every minute, and each run takes ten minutes. The report is paused and has never run.
  - interval: 5m
    input_series:
      - series: 'pando_job_last_success_seconds{path="/office/backup"}'
        values: "60x59 18000x12"
      - series: 'pando_job_expected_since_seconds{path="/office/backup"}'
        values: "0x47 7200x24"
      - series: 'pando_job_last_success_seconds{path="/office/prices"}'
        values: "0+300x72"
      - series: 'pando_job_expected_since_seconds{path="/office/prices"}'
        values: "200+300x72"
      - series: 'pando_job_last_success_seconds{path="/office/report"}'
        values: "0x72"
      - series: 'pando_job_expected_since_seconds{path="/office/report"}'
        values: "0x72"
    alert_rule_test:
      - eval_time: 3h55m
        alertname: PandoJobOverdue
        exp_alerts: []
      - eval_time: 4h20m
        alertname: PandoJobOverdue
        exp_alerts:
          - exp_labels: { path: /office/backup, severity: critical }
            exp_annotations:
              summary: the job /office/backup has not succeeded since the last but one time of its schedule
              todo: pando explain /office/backup says what it does; pando history /office/backup lists its runs
      - eval_time: 5h
        alertname: PandoJobOverdue
        exp_alerts: []
