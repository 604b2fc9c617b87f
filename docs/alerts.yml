# Prometheus alerting rules for Concord. Each alert says what to do. See operations/runbook.md.
groups:
  - name: concord
    rules:
      # The first three rules follow the dashboard's health status. The others watch single figures,
      # and report some of the same problems: keep the set that you prefer.
      - alert: ConcordDown
        expr: concord_health_problems{status="down"} > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Concord is down: {{ $labels.cause }}"
          description: >-
            Some work does not get done. The dashboard's Overview and `manage.py concord doctor` show
            the effect and the fix.
      - alert: ConcordDegraded
        expr: concord_health_problems{status="degraded"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Concord is degraded: {{ $labels.cause }}"
          description: >-
            The dashboard's Overview and `manage.py concord doctor` show the effect and the fix.
      - alert: ConcordDataLost
        expr: concord_health_problems{cause="data_lost"} > 0
        labels: {severity: page}
        annotations:
          summary: "A store has lost data"
          description: >-
            The dashboard's Overview links to what was lost. Repair the data, then acknowledge the
            loss there.
      - alert: ConcordPromiseBroken
        expr: concord_violations > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} open violations of {{ $labels.promise }}"
          description: >-
            The dashboard's Verdicts page shows each violation with its evidence. Repair the data,
            then acknowledge the violation there.
      - alert: ConcordTransactionInDoubt
        expr: concord_transactions_in_doubt_oldest_seconds > 60
        labels: {severity: page}
        annotations:
          summary: "A transaction has been in doubt for {{ $value | humanizeDuration }}"
          description: >-
            Its prepared branches hold their locks. `manage.py concord resolve` lists it, and
            `resolve GID --explain` shows what it is waiting for.
      - alert: ConcordTransactionStuck
        expr: concord_transactions_stuck > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} transactions are stuck"
          description: >-
            `manage.py concord doctor` shows the cause. After you fix it, run `manage.py concord resolve
            --retry-all --reason '...'`.
      - alert: ConcordNobodyWorks
        expr: concord_workers == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No Celery worker consumes {{ $labels.queue }}"
          description: "Its last worker stopped sending heartbeats. See the dashboard's Workers page."
      - alert: ConcordNobodySweeps
        expr: concord_sweep_late_seconds > 60
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The sweeper is not recovering interrupted transactions"
          description: "Start `manage.py concord run`, or check the log of its sweeper."
      - alert: ConcordNobodyObserves
        expr: concord_observer_silent_seconds > 60
        labels: {severity: ticket}
        annotations:
          summary: "The dashboard and the verdicts are not being updated"
          description: "Start `manage.py concord run`, or check the log of its observer."
      - alert: ConcordSilent
        expr: absent(concord_transactions_unfinished)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Concord's metrics are missing"
          description: >-
            The web process or the coordinator's database is unreachable, or the token is wrong.
      - alert: ConcordDeadLetters
        # This includes messages that were rejected on purpose. ConcordDegraded does not.
        expr: concord_queue_messages{state="dead"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.queue }} has dead letters: {{ $value }}"
          description: "The dashboard's Overview links to their errors. Retry tasks, and redrive other messages."
      - alert: ConcordQueueFailing
        expr: concord_queue_failing > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "A task or handler in {{ $labels.queue }} keeps failing"
          description: "The dashboard's Overview links to the failing tasks or messages, and their errors."
      - alert: ConcordScheduleOverdue
        expr: concord_schedule_overdue > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "The periodic task {{ $labels.task }} is overdue"
          description: "The dashboard's Schedule page shows the error. If there is none, check the sweeper."
      - alert: ConcordScheduleFailed
        expr: concord_schedule_failed > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The periodic task {{ $labels.task }} has failed"
          description: "The dashboard's Overview links to its runs. Fix the cause, then retry the last one."
      - alert: ConcordQueueBacksUp
        # A dead-letter queue has no consumer, and a batch that drains needs no operator.
        expr: concord_queue_oldest_seconds{queue!~".*\\.dlq"} > 300 unless on (store, queue) delta(concord_queue_messages{state="ready"}[2m]) < 0
        labels: {severity: ticket}
        annotations:
          summary: "The oldest message in {{ $labels.queue }} has waited {{ $value | humanizeDuration }}"
          description: "Check that the queue is not paused and that enough consumers are running."
      - alert: ConcordWritesWait
        expr: concord_cache_unflushed_oldest_seconds > 60
        labels: {severity: page}
        annotations:
          summary: "Writes to the cache {{ $labels.cache }} are not reaching the database"
          description: "Start `manage.py concord run`, or check the log of its flusher."
