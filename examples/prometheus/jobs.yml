# Prometheus alerts for jobs. Load this file with rule_files. Its tests are in jobs.test.yml.
# If several clusters share a Prometheus, give each its own "job" or "cluster" label.
groups:
  - name: pando-jobs
    rules:
      - alert: PandoJobFailed
        expr: max by (cluster, job, path) (pando_job_failed) > 0
        labels: { severity: warning }
        annotations:
          summary: "the job {{ $labels.path }} has failed"
          todo: "pando explain {{ $labels.path }} says why; pando job run {{ $labels.path }} runs it again"
      # This also finds a run that hangs or never gets a node. A frequent job may go without a success for an hour.
      - alert: PandoJobOverdue
        expr: >-
          max by (cluster, job, path) (pando_job_last_success_seconds)
          < max by (cluster, job, path) (pando_job_expected_since_seconds)
          and time() - max by (cluster, job, path) (pando_job_last_success_seconds) > 3600
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "the job {{ $labels.path }} has not succeeded since the last but one time of its schedule"
          todo: "pando explain {{ $labels.path }} says what it does; pando history {{ $labels.path }} lists its runs"
