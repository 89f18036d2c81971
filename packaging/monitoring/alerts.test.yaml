# Tests of the rules, for `promtool test rules`.
rule_files: [alerts.yaml]
evaluation_interval: 5s
tests:
  - name: a short failover raises no alert
    interval: 5s
    input_series:
      - {series: 'redoubt_operator_problem{journal="a",kind="no_writer"}', values: 1 stale}
    promql_expr_test:
      - {eval_time: 5s, expr: 'count(ALERTS{alertstate="firing", alertname=~"RedoubtJournal.*"})', exp_samples: []}
      - {eval_time: 15s, expr: 'count(ALERTS{alertstate="firing", alertname=~"RedoubtJournal.*"})', exp_samples: []}

  - name: two operators raise one alert, which ends
    interval: 5s
    input_series:
      - {series: 'redoubt_operator_problem{instance="1",journal="a",kind="no_quorum"}', values: 1x6 stale}
      - {series: 'redoubt_operator_problem{instance="2",journal="a",kind="no_quorum"}', values: 1x6 stale}
    promql_expr_test:
      - {eval_time: 20s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtJournalDown"})', exp_samples: [{value: 1}]}
      - {eval_time: 20s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtJournalDegraded"})', exp_samples: []}
      - {eval_time: 40s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtJournalDown"})', exp_samples: []}

  - name: a failing probe is an outage, and other refusals degrade
    interval: 5s
    input_series:
      - {series: 'redoubt_ui_problem{journal="a",kind="not_served"}', values: 1x6}
      - {series: 'redoubt_ui_problem{journal="b",kind="writes_fail"}', values: 1x6}
      - {series: 'redoubt_ui_problem{journal="c",kind="commands_refused"}', values: 1x6}
    promql_expr_test:
      - {eval_time: 20s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtJournalDown"})', exp_samples: [{value: 2}]}
      - {eval_time: 20s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtJournalDegraded"})', exp_samples: [{value: 1}]}

  - name: the page reports a degraded journal
    interval: 5s
    input_series:
      - {series: 'redoubt_ui_problem{journal="a",kind="cell_silent"}', values: 1x6}
    promql_expr_test:
      - {eval_time: 20s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtJournalDegraded"})', exp_samples: [{value: 1}]}
      - {eval_time: 20s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtJournalDown"})', exp_samples: []}

  - name: a roll-out has an hour
    interval: 5s
    input_series:
      - {series: 'redoubt_operator_problem{journal="a",kind="versions_differ"}', values: 1x800}
    promql_expr_test:
      - {eval_time: 50m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtSettingsNeedAttention"})', exp_samples: []}
      - {eval_time: 50m, expr: 'count(ALERTS{alertstate="firing", alertname=~"RedoubtJournal.*"})', exp_samples: []}
      - {eval_time: 61m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtSettingsNeedAttention"})', exp_samples: [{value: 1}]}

  - name: the verdicts disappear
    interval: 5s
    input_series:
      - {series: 'redoubt_ui_verdict{journal="a"}', values: 0x24 stale}
    promql_expr_test:
      - {eval_time: 2m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtVerdictMissing"})', exp_samples: []}
      - {eval_time: 4m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtVerdictMissing"})', exp_samples: [{value: 1}]}

  - name: only a serving proxy must commit
    interval: 5s
    input_series:
      - {series: 'redoubt_proxy_since_commit_seconds{instance="a"}', values: 0+5x20}
      - {series: 'redoubt_proxy_serving{instance="a"}', values: 1x20}
      - {series: 'redoubt_proxy_since_commit_seconds{instance="b"}', values: 0+5x20}
      - {series: 'redoubt_proxy_serving{instance="b"}', values: 0x20}
    promql_expr_test:
      - {eval_time: 30s, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtNothingCommitted"})', exp_samples: []}
      - {eval_time: 1m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtNothingCommitted"})', exp_samples: [{value: 1}]}

  - name: one of two certificates expires soon
    interval: 5s
    input_series:
      - {series: 'redoubt_journal_certificate_expiry_timestamp_seconds{instance="a"}', values: 2000000x30}
      - {series: 'redoubt_proxy_certificate_expiry_timestamp_seconds{instance="b"}', values: 9000000x30}
    promql_expr_test:
      - {eval_time: 2m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtCertificateExpires"})', exp_samples: [{value: 1}]}

  - name: one acting operator is enough
    interval: 5s
    input_series:
      - {series: 'redoubt_operator_acting{instance="1"}', values: 1x24 0x24}
      - {series: 'redoubt_operator_acting{instance="2"}', values: 0x48}
    promql_expr_test:
      - {eval_time: 2m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtNoOperatorActs"})', exp_samples: []}
      - {eval_time: 4m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtNoOperatorActs"})', exp_samples: [{value: 1}]}

  - name: a declaration is refused, and an instance stays unsettled
    interval: 5s
    input_series:
      - {series: 'redoubt_operator_declaration_refused', values: 1x400}
      - {series: 'redoubt_operator_settled{subject="a"}', values: 0x400}
    promql_expr_test:
      - {eval_time: 2m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtDeclarationRefused"})', exp_samples: [{value: 1}]}
      - {eval_time: 29m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtNotAsDeclared"})', exp_samples: []}
      - {eval_time: 31m, expr: 'count(ALERTS{alertstate="firing", alertname="RedoubtNotAsDeclared"})', exp_samples: [{value: 1}]}
