# Prometheus alert rules. Copy this file to the Prometheus server and add it to rule_files in prometheus.yml.
groups:
  - name: mxshield
    rules:
      - alert: MxshieldGone
        # The second line keeps it firing for as long as the target is configured and down.
        expr: |
          0 * last_over_time(mxshield_warnings[1d]) unless mxshield_warnings
          or 0 * (up == 0) and on (job, instance) last_over_time(ALERTS{alertname="MxshieldGone"}[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The mxshield agent on {{ $labels.instance }} does not answer, so no new attacker is blocked.
          description: Run `mxshieldctl status` there. It says how to start the agent, and what is still dropped.

      - alert: MxshieldOff
        expr: mxshield_shield_mode{mode="off"} == 1
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: Somebody has switched mxshield off on {{ $labels.instance }}, and nothing is dropped.
          description: Run `mxshieldctl on` there. `mxshieldctl status` says who switched it off, and why.

      - alert: MxshieldWarns
        expr: mxshield_warnings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Something is wrong with mxshield on {{ $labels.instance }} (warnings: {{ $value }})."
          description: Run `mxshieldctl status` there. It ends with what is wrong and how to mend it.

      - alert: MxshieldLogBehind
        expr: mxshield_input_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: mxshield on {{ $labels.instance }} reads {{ $labels.input }} {{ humanizeDuration $value }} late, and blocks attackers as late.
          description: Run `top` there, and look for what takes the processor from mxshield-agent.

      - alert: MxshieldOwnAddressListed
        expr: mxshield_own_addresses_listed > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A DNS list has an address of yours, and others may refuse your mail.
          description: Run `mxshieldctl reputation` on {{ $labels.instance }}. It names the list, and where to ask for removal.

      - alert: MxshieldFloodLasts
        expr: mxshield_flood_active == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The mail server on {{ $labels.instance }} has been full of strangers for an hour, and new senders wait.
          description: Allow it more processes if the host has room for them. In Postfix this is `default_process_limit`.

      - alert: MxshieldMessagesLost
        expr: increase(mxshield_notify_failed_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: A message of mxshield on {{ $labels.instance }} could not be sent by {{ $labels.way }}.
          description: Run `mxshieldctl notify test` there. It says why.
