# Prometheus rules for Redoubt. docs/run/alerts.md has a section for each alert.
groups:
  - name: redoubt
    interval: 5s
    rules:
      # Each operator and each `redoubt ui` reports the verdicts. These rules merge the reports of one job.
      - record: redoubt:verdict
        expr: max without (instance) (redoubt_operator_verdict or redoubt_ui_verdict)
      - record: redoubt:problem
        expr: max without (instance) (redoubt_operator_problem or redoubt_ui_problem)

      - alert: RedoubtJournalDown
        expr: 'redoubt:problem{kind=~"no_quorum|no_writer|no_space|not_served|writes_fail|fenced|no_source|two_writers"}'
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: 'The journal {{ $labels.journal }} is down ({{ $labels.kind }}).'
          manual: docs/run/alerts.md#redoubtjournaldown

      - alert: RedoubtJournalDegraded
        expr: 'redoubt:problem{kind!~"no_quorum|no_writer|no_space|not_served|writes_fail|fenced|no_source|two_writers|setting|versions_differ"}'
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: 'The journal {{ $labels.journal }} is degraded ({{ $labels.kind }}).'
          manual: docs/run/alerts.md#redoubtjournaldegraded

      - alert: RedoubtSettingsNeedAttention
        expr: 'redoubt:problem{kind=~"setting|versions_differ"}'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The journal {{ $labels.journal }} has unsafe or unequal settings ({{ $labels.kind }}).'
          manual: docs/run/alerts.md#redoubtsettingsneedattention

      - alert: RedoubtVerdictMissing
        expr: 'absent(redoubt:verdict)'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No operator and no redoubt ui reports a verdict.'
          manual: docs/run/alerts.md#redoubtverdictmissing

      - alert: RedoubtNothingCommitted
        expr: 'redoubt_proxy_since_commit_seconds > 30 and redoubt_proxy_serving == 1'
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: 'The serving proxy {{ $labels.instance }} has committed nothing for 30 s.'
          manual: docs/run/alerts.md#redoubtnothingcommitted

      - alert: RedoubtCertificateExpires
        expr: '{__name__=~"redoubt_.+_certificate_expiry_timestamp_seconds"} < time() + 30 * 86400'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The certificate {{ $labels.subject }} of {{ $labels.instance }} expires within 30 days.'
          manual: docs/run/alerts.md#redoubtcertificateexpires

      - alert: RedoubtNoOperatorActs
        expr: 'max without (instance) (redoubt_operator_acting) == 0'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'No operator holds the lease.'
          manual: docs/run/alerts.md#redoubtnooperatoracts

      - alert: RedoubtDeclarationRefused
        expr: 'redoubt_operator_declaration_refused == 1'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The declaration of {{ $labels.instance }} has an error.'
          manual: docs/run/alerts.md#redoubtdeclarationrefused

      - alert: RedoubtNotAsDeclared
        expr: 'redoubt_operator_settled == 0'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.subject }} has differed from its declaration for 30 minutes.'
          manual: docs/run/alerts.md#redoubtnotasdeclared
