# This config is in flow style. All of its settings are commented out.
#
# interfaces: [auto]        # names, globs; auto = those that carry a default route
# attach: auto              # auto | native | generic | tcx
# ports: {mx: [25], submission: [465, 587]}
# exempt: []                # local addresses or CIDRs that are not shielded
# logs:                     # found by itself: Postfix maillog_file, /var/log/mail.log, the journal
#   - {file: /var/log/mail.log}
# block: {for: 72h, max: 168h, threshold: 100, half_life: 1h, ipv6_prefix: 64}
# weights: {unknown_recipient: 10}
# traps: []                 # recipients and domains nobody has a reason to write to
# allow: [192.0.2.0/24, "spf:example.org"]  # never blocked
# big_senders: true         # nor the large providers on the shipped list
# dns: {resolvers: [127.0.0.1], lists: [{zone: zen.spamhaus.org}, "bl.example.net=127.0.0.[2..11]*2"]}   # no lists: nobody is asked
# limits: {syn_per_source: 0, syn_total: 0}  # new connections a second, 0 = no limit; e.g. 20 and 2000
# cluster: {peers: [mx2.example.org], key_file: /etc/mxshield/cluster.key}   # key: mxshieldctl cluster key new
# metrics: ""              # a Prometheus endpoint, e.g. "127.0.0.1:9725"
# dry_run: false            # true: do everything but drop
