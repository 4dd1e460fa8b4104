package config

import (
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// These are the sibling keys that several documented keys need in order to be valid.
const (
	withDNSBL      = `lists: [{zone: bl.example.net, codes: {"127.0.0.2": 1000}}]`
	withClusterKey = "key_file: /etc/mxshield/cluster.key"
	withRecipient  = "mail: [postmaster@example.org]"
	withSyslog     = `syslog: "unixgram:/run/mxshield/log"`
	withCrowdSec   = `crowdsec: "http://127.0.0.1:8080"`
	withZone       = "zone: zen.spamhaus.org"
)

// keyDocs describes every config key, in the order of the manual, whose table is generated from it. The tests in
// reference_test.go check that def equals leaving the key out, and that the parser enforces limit. They set each key
// beside the sibling keys in with; needed marks a key without which those siblings are invalid.
var keyDocs = []keyDoc{
	{key: "interfaces", def: "[auto]", example: "[eth0]",
		meaning: "Network [interfaces](interfaces.md) to protect: " +
			"names, patterns such as `ens*`, or `auto` for those with a default route."},
	{key: "attach", def: "auto", limit: oneOf("auto", "native", "tcx", "clsact", "generic"), example: "tcx",
		meaning: "[Attach mode](interfaces.md) of the eBPF filter."},
	{key: "ports",
		// The default submission ports count as two.
		limit: limit{
			text:   "1 to 16 ports in total",
			accept: []string{"{mx: [25], submission: []}", "{mx: " + listOf(14, "1%d") + "}"},
			reject: []string{"{mx: [], submission: []}", "{mx: " + listOf(15, "1%d") + "}"},
		},
		meaning: "Protected ports."},
	{key: "ports.mx", def: "[25]", limit: items(integers(1, 65535)), example: "[2525]",
		meaning: "Ports that receive mail from other servers. [DNSBL](dnsbl.md) blocks apply only to these ports."},
	{key: "ports.submission", def: "[465, 587]", limit: items(integers(1, 65535)), example: "[587]",
		meaning: "Ports on which your users submit mail."},
	{key: "ports.mailbox", def: "auto", limit: oneOf("auto", "off"), example: "off",
		meaning: "`auto` also protects the standard IMAP, POP3 and ManageSieve ports on which a server listens."},
	{key: "exempt", def: "[]", limit: maxItems(16, "192.0.2.%d").suffix(" per address family"), example: "[192.0.2.26]",
		meaning: "Local IP addresses or networks that are not protected. To exempt a client, use `allow`."},
	{key: "dry_run", def: "false", example: "true",
		meaning: "Score and record blocks, but drop no packets. See the [quick start](quickstart.md)."},

	{key: "logs", unset: "detected", example: "none",
		meaning: "[Logs](logs.md) to read, or `none`. " +
			"Each item has one of `file`, `journal`, `docker`, `syslog` and `stdin`; a plain string is a file."},
	{key: "logs[].file", needed: true, limit: absolutePath, example: "/var/log/mail.log",
		meaning: "Log file, or a pattern such as `/var/log/exim4/*log`."},
	{key: "logs[].journal", needed: true, example: "mail",
		meaning: "systemd unit whose journal is read, or `mail` for the units of all mail servers."},
	{key: "logs[].docker", needed: true, example: "mailserver",
		meaning: "Name of a Docker or Podman [container](containers.md)."},
	{key: "logs[].syslog", needed: true, example: `"udp:127.0.0.1:5514"`,
		limit: limit{
			text:   "`unixgram:PATH`, or `udp:IP:PORT` on loopback",
			accept: []string{`"unixgram:/a"`, `"udp:[::1]:514"`},
			reject: []string{`"udp:192.0.2.1:514"`, `"tcp:127.0.0.1:514"`},
		},
		meaning: "Socket on which the agent receives syslog messages."},
	{key: "logs[].users", with: withSyslog, example: "[syslog]",
		meaning: "Users other than root whose messages are accepted on a `unixgram:` socket."},
	{key: "logs[].group", with: withSyslog, example: "adm",
		meaning: "Group that may write to a `unixgram:` socket."},
	{key: "logs[].stdin", needed: true, example: "true",
		meaning: "Read the log from standard input."},
	{key: "logs[].mta", with: "file: /var/log/mail.log", def: "auto",
		limit: oneOf(maillog.MTANames()...), example: "exim",
		meaning: "Program that writes this log. `auto` detects the program for each line."},
	{key: "formats", unset: "`formats` next to the config file",
		limit: limit{"absolute path", []string{formatsDirVar}, []string{"formats"}}, example: formatsDirVar,
		meaning: "Directory of custom [log formats](logs.md#custom-log-formats). A reload also rereads its files."},

	{key: "block", meaning: "When and for how long a client is blocked. See [Scoring](scoring.md)."},
	{key: "block.for", typ: "duration", def: "72h", limit: durations("1m", "7d"), example: "1h",
		meaning: "Duration of a first block."},
	{key: "block.max", typ: "duration", with: "for: 1m", def: "7d", limit: durations("1m", "7d"), example: "5d",
		meaning: "Longest block for a repeat offender. It must not be shorter than `block.for`."},
	{key: "block.threshold", def: "100", limit: numbers(1, 1_000_000), example: "50",
		meaning: "Score at which a client is blocked."},
	{key: "block.half_life", typ: "duration", def: "90m", limit: durations("1m", "7d"), example: "1h",
		meaning: "Time in which penalties decay by half."},
	{key: "block.ipv6_prefix", def: "64", limit: oneOf("64", "56", "48").rejects("63", "65", "47"), example: "56",
		meaning: "Prefix length of the IPv6 network that counts as one client. " +
			"[Peers](rules.md#peers) enforce only a /64."},
	{key: "block.private", def: "false", example: "true",
		meaning: "Allow automatic blocks of private IP addresses."},
	{key: "block.probation", typ: "`all`, `known` or `off`", def: "all", example: "known",
		meaning: "Which blocked clients get [trial connections](scoring.md#trials): " +
			"all, only those with accepted mail or logins, or none."},
	{key: "weights", def: "{}", limit: numbers(0, 10_000).each("{pregreet: %s}"), example: "{pregreet: 1}",
		meaning: "Points by event kind or [rule](rules.md), replacing the built-in points. " +
			"With `dns.lists`, the weight of `dnsbl_reject` is multiplied by that of `listed`. " +
			"If the product is below 20, a client's recent rejections must add up to the threshold to block it."},
	{key: "traps", def: "[]", example: "[honeypot@example.org]",
		meaning: "[Spamtraps](rules.md#spamtraps): " +
			"email addresses, patterns such as `box-*@example.org`, or domains such as `\"@old.example.org\"`."},

	{key: "allow", def: "[]", example: `[192.0.2.0/24, "spf:example.org"]`,
		limit: widest(16, 32).suffix(", except in private and other built-in ranges").
			and(maxItems(100, `"spf:d%d.example.org"`).suffix(" that are DNS-based")),
		meaning: "[Allowlist](allowlist.md): IP addresses, CIDR ranges, `spf:NAME`, `domain:NAME` and `host:NAME`."},
	{key: "big_senders", def: "true", example: "false",
		meaning: "[Allowlist](allowlist.md) the built-in large providers."},
	{key: "own_domains", def: "[]", limit: maxItems(1000, "d%d.example.org"), example: "[example.org]",
		meaning: "Domains whose MX hosts are never blocked automatically, in addition to those of the mail server."},

	{key: "limits", meaning: "Connection limits. See [Flood protection](flood.md)."},
	{key: "limits.syn_per_source", def: "0", limit: integers(0, 1_000_000), example: "5",
		meaning: "New connections per second from one client; 0 means no limit. " +
			"It must not exceed `syn_total` if that is set."},
	{key: "limits.syn_total", def: "0", limit: integers(0, 1_000_000), example: "500",
		meaning: "New connections per second from all clients combined; 0 means no limit."},
	{key: "limits.flood", typ: "string", def: "auto", limit: oneOf("auto", "off"), example: "off",
		meaning: "Apply admission control to unknown clients while they saturate the mail server."},

	{key: "dns", meaning: "Resolvers, [DNSBLs](dnsbl.md) and published zones."},
	{key: "dns.resolvers", unset: "from `/etc/resolv.conf`", limit: maxItems(8, "192.0.2.%d"), example: "[127.0.0.1]",
		meaning: "IP addresses of recursive resolvers, each with an optional port. " +
			"If set, they also answer for [your own records](dnsbl.md#systemd-resolved)."},
	{key: "dns.lists", unset: "detected from the mail server",
		limit: maxItems(32, `"l%d.example.net=127.0.0.2"`), example: "[zen.spamhaus.org]",
		meaning: "[DNSBLs and DNSWLs](dnsbl.md) to query, or `none`. " +
			"An item is a mapping, or a string in `postscreen_dnsbl_sites` syntax."},
	{key: "dns.lists[].zone", needed: true, example: "zen.spamhaus.org",
		meaning: "Zone to query. Required."},
	{key: "dns.lists[].codes", typ: "mapping", with: withZone, unset: "from the preset",
		limit: numbers(-1000, 1000).each(`{"127.0.0.2": %s}`), example: `{"127.0.0.2": 60}`,
		meaning: "Points by return code, negative for a DNSWL. Required without a preset or `confirm_only`."},
	{key: "dns.lists[].key_file", with: withZone, limit: absolutePath, example: "/etc/mxshield/dqs.key",
		meaning: "File that contains the access key. A reload also rereads it."},
	{key: "dns.lists[].rate", typ: "number", with: withZone, def: "50", limit: numbers(1, 10_000), example: "10",
		meaning: "Maximum queries per second."},
	{key: "dns.lists[].daily", typ: "integer", with: withZone, def: "100000",
		limit: integers(1, 1_000_000_000), example: "1000",
		meaning: "Maximum queries per day (UTC). Some presets have a lower default."},
	{key: "dns.lists[].confirm_only", typ: "boolean", with: withZone, def: "false", example: "true",
		meaning: "Add no points, and query the list only to [confirm rejections](dnsbl.md#milters-and-policy-servers)."},
	{key: "dns.before_accept", typ: "boolean or number", with: withDNSBL, def: "false",
		limit: numbers(1, 1000), example: "true",
		special: change{from: "true", to: "60", text: "applies a change of only the score"},
		meaning: "Enable the [pre-accept DNSBL lookup](dnsbl.md). A number is the score that blocks; " +
			"`true` uses `block.threshold`. Requires `dns.lists`."},
	{key: "dns.own", with: withDNSBL, def: "[]", example: "[198.51.100.25]",
		limit: limit{
			text:   "at most 8192 IP addresses or IPv6 /64s",
			accept: []string{"[198.18.0.0/19]", `["2001:db8::/51"]`},
			reject: []string{"[198.18.0.0/19, 198.19.0.1]", `["2001:db8::/50"]`},
		},
		meaning: "Your own IP addresses or networks, which are [monitored for listings](dnsbl.md#ip-reputation-of-your-own-addresses). " +
			"Uses `dns.lists`, or else the mail server's DNSBLs."},
	{key: "dns.own_hook", with: withDNSBL + ", own: [198.51.100.25]",
		limit: absolutePath, example: "/usr/local/bin/notify",
		meaning: "Hook to run when an address in `dns.own` is listed or delisted."},
	{key: "dns.publish",
		meaning: "[Serve DNS zones](integrations.md) for other mail servers. Requires `zone`, `known` or both."},
	{key: "dns.publish.listen", with: "zone: bl.example.org", def: `"127.0.0.1:5353"`, example: `"127.0.0.1:53"`,
		meaning: "IP address and port to listen on."},
	{key: "dns.publish.zone", with: "known: known.example.org", example: "bl.example.org",
		meaning: "DNSBL zone of blocked clients."},
	{key: "dns.publish.known", with: "zone: bl.example.org", example: "known.example.org",
		meaning: "DNSWL zone of known senders."},
	{key: "dns.publish.clients", with: "zone: bl.example.org", def: "[]",
		limit: widest(8, 32).and(maxItems(256, `"2001:db8::%d"`)), example: "[192.0.2.0/24]",
		meaning: "Networks that may query the zones. Required unless `listen` is a loopback address."},

	{key: "feeds", def: "[]", limit: maxItems(32, "{name: f%d, file: /f%[1]d}"), example: "[spamhaus-drop]",
		meaning: "External blocklists ([feeds](feeds.md)). " +
			"An item is the preset `spamhaus-drop`, or has one of `url`, `file` and `crowdsec`."},
	{key: "feeds[].name", needed: true, with: "file: /etc/mxshield/bad.txt", limit: maxBytes(64, ""), example: "bad",
		meaning: "Feed name. Required, except for CrowdSec, where it defaults to `crowdsec`."},
	{key: "feeds[].url", needed: true, with: "name: bad", example: `"https://lists.example.org/bad.txt"`,
		meaning: "HTTP or HTTPS URL to download."},
	{key: "feeds[].every", typ: "duration", with: `name: bad, url: "https://lists.example.org/bad.txt"`, def: "24h",
		limit: durations("1h", "2d"), example: "12h",
		meaning: "Time between downloads of `url`."},
	{key: "feeds[].file", needed: true, with: "name: bad", limit: absolutePath, example: "/etc/mxshield/bad.txt",
		meaning: "Local file, which is reread when it changes."},
	{key: "feeds[].crowdsec", needed: true, with: "key_env: CROWDSEC_KEY", example: `"http://127.0.0.1:8080"`,
		meaning: "URL of the CrowdSec Local API. Requires `key_file` or `key_env`."},
	{key: "feeds[].key_file", needed: true, with: withCrowdSec,
		limit: absolutePath, example: "/etc/mxshield/crowdsec.key",
		meaning: "File that contains the CrowdSec bouncer key."},
	{key: "feeds[].key_env", needed: true, with: withCrowdSec, example: "CROWDSEC_KEY",
		meaning: "Environment variable that contains the CrowdSec bouncer key."},

	{key: "cluster", meaning: "Replicate blocks to other nodes. See [Cluster](cluster.md)."},
	{key: "cluster.peers", with: withClusterKey, limit: maxItems(200, "mx%d.example.org"), example: "[mx2.example.org]",
		meaning: "Hostnames or IP addresses of peers, each with an optional port. List every node: " +
			"unlisted nodes are discovered, but forgotten when they stop."},
	{key: "cluster.key_file", needed: true, limit: absolutePath, example: "/etc/mxshield/cluster.key",
		meaning: "File with the shared key, from `mxshieldctl cluster key new`. " +
			"Required unless `bind` is a loopback address."},
	{key: "cluster.name", with: withClusterKey, unset: "the hostname", limit: maxBytes(64, ""), example: "example-node",
		meaning: "Name of this node, unique in the cluster."},
	{key: "cluster.bind", with: withClusterKey, def: `"0.0.0.0:7946"`, example: `"192.0.2.25:7946"`,
		meaning: "IP address and port to listen on, for TCP and UDP."},
	{key: "cluster.advertise", with: withClusterKey, unset: "detected", example: "192.0.2.25",
		meaning: "IP address, with an optional port, at which peers reach this node."},
	{key: "cluster.label", with: withClusterKey, unset: "`mxshield`", limit: maxBytes(32, ""), example: "staging",
		meaning: "Name of the cluster. Nodes with different labels ignore each other."},
	{key: "cluster.share_blocks", with: withClusterKey, unset: "`true`, but `false` in a dry run", example: "false",
		meaning: "Whether peers receive this node's automatic blocks and scores. " +
			"A [log server](cluster.md#add-a-node) in a dry run needs `true`."},

	{key: "tell_blocked", def: "false", example: "true",
		meaning: "Send blocked clients a [reject message](web.md) that explains the block."},
	{key: "contact", unset: "the postmaster", limit: maxBytes(150, ""), example: "help@example.org",
		meaning: "Contact details for the reject message, in ASCII."},
	{key: "blocked_page", limit: maxBytes(150, "https://mx.example.org/"), example: "https://mx.example.org/blocked/",
		meaning: "Public URL of the [self-service page](web.md)."},

	{key: "notify", meaning: "Where to send [notifications](monitoring.md#notifications-by-email-webhook-or-command)."},
	{key: "notify.mail", def: "[]", limit: maxItems(20, "u%d@example.org"), example: "[postmaster@example.org]",
		meaning: "Recipients of email notifications."},
	{key: "notify.from", with: withRecipient, unset: "the recipient if local, otherwise `postmaster`",
		example: "mxshield@example.org",
		meaning: "Sender address of email notifications."},
	{key: "notify.smtp", with: withRecipient, def: `"127.0.0.1:25"`, example: `"mail.example.org:25"`,
		meaning: "Mail server for notifications and abuse reports. It must accept them without authentication."},
	{key: "notify.webhook", example: "https://chat.example.org/hooks/KEY",
		meaning: "HTTP or HTTPS URL to which notifications are posted."},
	{key: "notify.command", limit: absolutePath, example: "/usr/local/bin/page-me",
		meaning: "Hook to run for each notification."},
	{key: "metrics", example: `"127.0.0.1:9725"`,
		meaning: "IP address and port of the Prometheus [metrics](metrics.md) endpoint."},
	{key: "geoip", limit: maxItems(4, "/db%d.mmdb"), example: "[/var/lib/GeoIP/GeoLite2-ASN.mmdb]",
		meaning: "Absolute paths of ASN and country databases in MaxMind DB format. See [Abuse desk](abuse.md)."},

	{key: "report", meaning: "Sender of [abuse reports](abuse.md#abuse-reports)."},
	{key: "report.from", unset: "`contact`, if that is an email address", example: "abuse@example.org",
		meaning: "Email address that receives replies and bounces."},
	{key: "report.name", limit: maxBytes(100, ""), example: "Example Hosting",
		meaning: "Name of your organization or its abuse desk."},
	{key: "report.signature", limit: maxBytes(1000, ""), example: "Example Hosting",
		meaning: "Text at the end of each report."},
	{key: "abuseipdb", meaning: "AbuseIPDB account. See [Abuse reports](abuse.md#abuse-reports)."},
	{key: "abuseipdb.key_file", needed: true, limit: absolutePath, example: "/etc/mxshield/abuseipdb.key",
		meaning: "File that contains the API key. Required."},
	{key: "abuseipdb.report", with: "key_file: /etc/mxshield/abuseipdb.key", def: "false", example: "true",
		meaning: "Report newly blocked attackers automatically."},
	{key: "account_hook", limit: absolutePath, example: "/usr/share/mxshield/hooks/lock-account",
		meaning: "Hook to [lock an account](abuse.md#lock-accounts-automatically) " +
			"that any node reports as compromised."},
	{key: "unlock_hook", limit: absolutePath, example: "/usr/share/mxshield/hooks/unlock-account",
		meaning: "Hook to run when a compromised account is cleared."},
	{key: "privacy", meaning: "Retention of [personal data](security.md#retention-of-personal-data)."},
	{key: "privacy.keep", typ: "duration", def: "30d", limit: durations("1d", "366d"), example: "7d",
		meaning: "How long data about logins is kept."},

	{key: "state", def: "/var/lib/mxshield/state.db", limit: absolutePath, example: "/srv/mxshield/state.db",
		meaning: "State file."},
	{key: "socket", def: "/run/mxshield/control.sock",
		limit: absolutePath.and(maxBytes(107, "/")), example: "/run/other.sock",
		meaning: "Control socket for `mxshieldctl` and the [API](api.md)."},
	{key: "pins", def: "/sys/fs/bpf/mxshield", limit: absolutePath, example: "/sys/fs/bpf/other",
		meaning: "Directory of the [pinned BPF objects](architecture.md)."},
}
