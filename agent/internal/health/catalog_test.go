package health

// A documentedWarning is a row of the manual page "warnings".
type documentedWarning struct {
	keys    string // constant start of the warning's key; alternatives are separated by "|"
	excerpt string // part of the warning's text, exactly as it appears in the source
	meaning string
	remedy  string
}

// warningCatalog documents every warning that `mxshieldctl status` can show.
var warningCatalog = []struct {
	heading  string
	warnings []documentedWarning
}{
	{"Filter and interfaces", []documentedWarning{
		{
			"unenforced", "missing from the eBPF filter and not enforced",
			"The kernel rejected some blocklist entries, so they have no effect until a retry succeeds.",
			"Fix the error shown. If a BPF map is full, remove blocks or feeds that you no longer need.",
		},
		{
			"attachments", "cannot list the interfaces that the eBPF filter",
			"The agent cannot query where the filter is attached, so the list of interfaces in `status` is incomplete.",
			"Check the error in the warning and in `journalctl -u mxshield-agent`, then restart the agent.",
		},
		{
			"counters", "cannot read the packet counters of the eBPF filter",
			"The packet counts in `status` and the metrics are missing or incomplete.",
			"Check the error in the warning and in `journalctl -u mxshield-agent`, then restart the agent.",
		},
		{
			"fills", "cannot read the usage of the BPF maps",
			"`status` cannot show how full the BPF maps are.",
			"Check the error in the warning and in `journalctl -u mxshield-agent`, then restart the agent.",
		},
		{
			"samples lost", "cannot read the count of lost packet samples",
			"The number of lost packet samples is missing from `status`; blocking is not affected.",
			"Check the error in the warning and in `journalctl -u mxshield-agent`, then restart the agent.",
		},
		{
			"samples", "packet sampling has stopped, so",
			"The agent no longer receives samples of dropped packets, so `top` is incomplete; blocking is not affected.",
			"Check the error in the warning and in `journalctl -u mxshield-agent`, then restart the agent.",
		},
		{
			"kernel", "some blocks could not be written to the BPF maps",
			"The kernel rejected an update of the BPF maps, so some blocks are not enforced until a retry succeeds.",
			"Check the error shown and the available memory. The agent retries automatically.",
		},
		{
			"attach", "cannot detach the eBPF filter after",
			"`mxshieldctl off` could not detach the filter, which may still drop packets.",
			"Run `mxshieldctl off` again as root, and check with `bpftool net`.",
		},
		{
			"attach", "some interfaces are not protected by the eBPF filter",
			"The filter could not be attached to an interface, so blocks are not enforced there.",
			"Follow the hint in the warning, and check `interfaces` and `attach` in the config.",
		},
		{
			"mode", "using generic XDP because neither tcx nor clsact is available",
			"The filter runs in generic XDP mode, which slows down all incoming traffic.",
			"Use a kernel with tcx or clsact, or set `attach` to generic explicitly to accept it.",
		},
		{
			"blind still", "the eBPF filter sees none of the incoming packets",
			"An interface receives packets that do not reach the filter, so blocks are not enforced there.",
			"The agent reattaches the filter. If the warning persists, check `bpftool net` for other programs and `dmesg` for driver errors.",
		},
		{
			"blind passed", "reached the mail server in the last hour",
			"The log shows new connections from blocked clients, so their packets bypass the filter.",
			"Add a port that the warning names to `ports`, and an interface to `interfaces`. If there is a proxy or load balancer in front, run mxshield on that host.",
		},
		{
			"dry_run", "cannot detach the eBPF filter of a previous run",
			"In a dry run, the filter of an earlier run is still attached and may drop packets.",
			"Run `mxshieldctl off` as root, and check with `bpftool net`.",
		},
		{
			"mailboxes", "cannot protect the IMAP/POP3 ports",
			"The IMAP/POP3 ports could not be added to the filter, so blocked clients can still connect to them.",
			"Fix the reported error, or list the protected ports in the config.",
		},
		{
			"sessions", "cannot close the open connections of blocked clients",
			"Packets from blocked clients are dropped, but their open connections last until the server's timeout.",
			"Use a kernel with CONFIG_INET_DIAG_DESTROY, and grant the agent CAP_NET_ADMIN and AF_NETLINK.",
		},
	}},
	{"Logs and scoring", []documentedWarning{
		{
			"traps", "traps: ignoring",
			"A domain for which this host accepts mail is listed as a spamtrap, so the agent ignores that entry.",
			"List individual email addresses of that domain under `traps` instead.",
		},
		{
			"format", "most lines match only the start of a pattern",
			"A log format no longer fits the lines of its program, so events may be missed.",
			"Update the format's patterns for the program's version; see `mxshieldctl manual log-formats`.",
		},
		{
			"blind unread", "but none is a mail server event",
			"A log has hundreds of lines but no recognized event, so it contributes nothing to detection.",
			"Set `logs` to the mail server's log; `mxshield-agent check` lists the logs that it finds.",
		},
		{
			"blind silent", "no log has shown them",
			"Clients connect to the mail server, but the logs show no events, so attackers are not detected.",
			"Check that the syslog daemon runs and that the log's file system has space. Set `logs` to the mail server's log, or set `logs: none` if this is intended.",
		},
		{
			"verdict lost recipients", "recipients that received mail in recent weeks are now rejected",
			"Recently valid recipients are rejected or listed as spamtraps, which suggests a local fault; their senders are not penalized.",
			"Check the user database, the mail server's list of domains and `traps`.",
		},
		{
			"verdict stray", "denying known senders relay access to one domain",
			"Known senders deliver mail for a domain that the mail server does not accept; they are not penalized.",
			"Accept mail for that domain, or point its MX record elsewhere.",
		},
		{
			"verdict share", "reached the block threshold but is exempt from automatic blocks",
			"A client would be blocked, but it carries much legitimate mail, has many users or is one of your MX hosts.",
			"If it is a proxy or load balancer, enable the PROXY protocol or run mxshield on that host. Otherwise fix the client, or block it manually.",
		},
		{
			"input", "mail log discovery failed",
			"The agent could not search for the mail server's logs, so it may not be reading any.",
			"Run `mxshield-agent check`, or set `logs` in the config.",
		},
		{
			"input", "cannot list the units in the journal",
			"journalctl failed during log discovery, so mail servers that log only to the journal may be missed.",
			"Check that the agent can run journalctl and read the journal, or set `logs` in the config.",
		},
		{
			"input", "if the mail server now logs elsewhere",
			"The discovered log file has not been written for more than a week, so it may no longer be the mail server's log.",
			"If the mail server logs elsewhere, set `logs` in the config.",
		},
		{
			"input", "cannot get the log file path from Postfix",
			"postconf failed, so a log file set in maillog_file is not discovered.",
			"Fix the error that postconf reports, or set `logs` in the config.",
		},
		{
			"input", "main.cf is not an absolute path",
			"The value of Postfix's maillog_file is unusable, so that log is not read.",
			"Set maillog_file to an absolute path, or set `logs` in the config.",
		},
		{
			"input", "cannot list Docker containers",
			"The agent cannot read Docker's data directory, so mail servers in containers are not discovered.",
			"Run the agent from its systemd unit, or as root.",
		},
		{
			"input", "uses the unsupported logging driver",
			"A mail server container uses a logging driver that the agent cannot read, so its log is not read.",
			"Recreate the container with the json-file or journald logging driver.",
		},
		{
			"forgeable", "because any client can forge them through nginx's lines",
			"nginx's mail proxy, which does not escape login names, shares a container's output with Dovecot, as in Mailu. Failed logins are not detected.",
			"Separate the two outputs; see `mxshieldctl manual logs`. The warning clears after an hour.",
		},
		{
			"suppressed", "dropped by syslog or journald rate limiting",
			"journald or rsyslog discarded log messages, so attacks may be missed or blocked late.",
			"Raise RateLimitBurst in journald.conf, or the imuxsock rate limit in rsyslog.conf.",
		},
		{
			"lost", "while the agent was stopped may have been missed",
			"The log was rotated while the agent was stopped, and the rotated file was deleted or cannot be decompressed.",
			"Add delaycompress to the logrotate config. The warning clears after 24 hours.",
		},
		{
			"dropped", "because the receive buffer was full",
			"Syslog datagrams arrived over UDP faster than the agent read them, so log lines were lost.",
			"Raise net.core.rmem_max, or use a Unix socket.",
		},
		{
			"ended", "standard input was closed, so no more log lines",
			"The pipe that supplied the log was closed, so no new attacks are detected from it.",
			"Restart the agent together with the command that pipes the log to it.",
		},
		{
			"ended", "cannot read standard input",
			"Reading the log from standard input failed, so no new attacks are detected from it.",
			"Restart the agent together with the command that pipes the log to it.",
		},
		{
			"unread", "the log does not exist and is not being read",
			"The log file does not exist, or no file matches the pattern, so no attacks are detected from it.",
			"Run `mxshield-agent check` to list the available logs, and set `logs` in the config.",
		},
		{
			"unread full ", "the log's file system is full",
			"The file system of a log file or of the journal has no free space or inodes, so new attacks may not be logged or detected.",
			"Free space or inodes. Restart the syslog daemon if the log does not continue.",
		},
		{
			"unread", "lines end in a carriage return (CR) without a line feed",
			"The log's lines end in CR alone, which the agent does not accept as a line end, so no attacks are detected from them.",
			"Make the program that writes the log end its lines in LF or CRLF.",
		},
		{
			"unread", "the pattern matches too many files",
			"A pattern in `logs` matches more files than the agent follows, so the least recently written ones are not read.",
			"Narrow the pattern, or split it into several patterns.",
		},
		{
			"unread", "ProtectHome=yes in the systemd unit hides",
			"The log is in a home directory, which the agent's sandbox hides, so it is not read.",
			"Move the log, or run `systemctl edit mxshield-agent` and add ProtectHome=read-only under [Service].",
		},
		{
			"unread", "add the agent's user to group",
			"The agent has no permission to read the log file or the journal.",
			"Add the agent's user to the group named in the warning, or run the agent as root.",
		},
		{
			"unread", "to list the container names",
			"No container with the configured name exists, so its log is not read.",
			"Run `docker ps` and correct the container name under `logs` in the config.",
		},
		{
			"unread", "socket is in use by another process",
			"Another process is listening on the configured syslog socket, so the agent receives no log lines.",
			"Stop the other process, or use another path.",
		},
		{
			"unnamed", "failed logins are logged without a user name",
			"The mail server omits the user name from most failed logins, so brute-force attacks are blocked late.",
			"Upgrade Postfix or set auth_verbose = yes in Dovecot; for Exim, set server_set_id in the authenticators.",
		},
	}},
	{"Config, state file and clock", []documentedWarning{
		{
			"orders", "cannot read the commands that were queued",
			"The agent cannot list the state directory, so commands that were run while it was down are not applied.",
			"Fix the permissions of the state directory, or the error shown.",
		},
		{
			"order", "was applied but cannot be saved to the state file",
			"A command that was queued while the agent was down is in effect but not saved, so it is applied again at the next start.",
			"Free some disk space, then restart the agent.",
		},
		{
			"order", "was applied but its file cannot be removed",
			"A queued command is in effect, but its file remains and is read again at the next start.",
			"Remove the `order-*.json` file from the state directory, and check the directory's permissions.",
		},
		{
			"order", "a queued command is unreadable and was not applied",
			"The file of a command that was queued while the agent was down is corrupt or from a newer version, so the command was not applied.",
			"Run the command again, and delete the file that the warning names.",
		},
		{
			"order", "while the agent was down) was not applied",
			"A queued block, unblock or allowlist change had expired, was superseded by a later change, or was rejected.",
			"Read the reason in the warning, and run the command again if it is still needed.",
		},
		{
			"config", "THE CONFIG IS INVALID",
			"The agent started with an invalid config file and is using the fallback that the warning describes.",
			"Fix the config, run `mxshield-agent check`, and restart the agent.",
		},
		{
			"config", "config reload failed, so the agent keeps",
			"The config file was invalid at the last reload, so nothing was applied.",
			"Fix the error shown and reload again.",
		},
		{
			"config on disk", "the config file has an error, so the agent",
			"The config file was changed and is now invalid; the running config is unaffected.",
			"Run `mxshield-agent check` and fix the error.",
		},
		{
			"config on disk", "the config file has changes that are not in effect",
			"The config file differs from the running config in the listed keys.",
			"Run the reload or restart command that the warning shows.",
		},
		{
			"reload", "could not start with the reloaded config",
			"A reload needed an in-process restart, which failed, so the previous config is in use.",
			"Fix the error shown and reload again.",
		},
		{
			"clock", "is behind the newest stored entry",
			"The system clock was earlier than the newest entry in the state file at startup, so blocks do not expire.",
			"Correct the system clock.",
		},
		{
			"state", "invalid records in the state file",
			"Records in the state file could not be loaded and were skipped.",
			"Check that your manual blocks and allowlist entries are complete. Restart the agent to clear the warning.",
		},
		{
			"state", "the state file was corrupt and has been moved to",
			"The agent copied the readable records to a new state file and kept the corrupt file; the warning lists what may be missing.",
			"Check the disk, and restore any missing manual blocks and allowlist entries. Restart the agent to clear the warning.",
		},
		{
			"state", "the state file was removed, replaced or read-only",
			"The agent rewrote the state file with all blocks, but evidence and history may be missing.",
			"Find out what changed the file. Restart the agent to clear the warning.",
		},
		{
			"unsaved", "blocks and allowlist entries are not being saved",
			"Writes to the state file are failing or hang, so a restart would lose recent changes.",
			"Free disk space, make the file writable or fix the storage; saving then resumes automatically.",
		},
		{
			"compact", "cannot compact the state file",
			"Obsolete records could not be removed, so the state file may keep growing.",
			"Fix the error shown. Restart the agent to clear the warning.",
		},
		{
			"renew", "so it may still contain personal data",
			"The weekly rewrite that erases deleted data from the state file failed; it is retried after a day.",
			"Free enough disk space for a copy of the state file.",
		},
		{
			"clock", "the system clock jumped back by",
			"The system clock was set back, so stored data does not age by it for up to an hour.",
			"Check the time and NTP. The warning clears once the clock is corrected or has been stable for an hour.",
		},
		{
			"clock", "the system clock jumped forward by",
			"The system clock was set forward, so blocks may expire early; stored data does not age by it for up to an hour.",
			"Check the time and NTP. The warning clears once the clock is corrected or has been stable for an hour.",
		},
		{
			"clock", "the system clock is behind the newest blocklist entry",
			"At startup the clock was earlier than the newest entry in the state file, so stored data does not age by it for up to an hour.",
			"Check the time and NTP.",
		},
		{
			"clock", "ahead of the newest blocklist entry",
			"At startup the clock was far ahead of the newest entry in the state file, so stored data does not age by it for up to an hour.",
			"Check the time and NTP. After a long downtime, no action is needed.",
		},
	}},
	{"Exemptions and allowlist", []documentedWarning{
		{
			"senders", "has not been resolved and has no effect yet",
			"A DNS-based allowlist entry has no IP addresses yet, so its senders can be blocked.",
			"Check the name and the DNS resolver; `mxshieldctl allow list` shows the error.",
		},
		{
			"never", "cannot list this host's IP addresses",
			"The agent cannot read the host's own IP addresses, so they are not exempt from blocks.",
			"Fix the reported error, or add the IP addresses to the allowlist.",
		},
		{
			"never", "cannot list this host's gateways",
			"The agent cannot read the routing table, so the gateways are not exempt from blocks.",
			"Fix the reported error, or add the gateways to the allowlist.",
		},
		{
			"never", "in Postfix's mynetworks is too wide",
			"A range in `mynetworks` is too wide to be a local network, so mxshield does not exempt it.",
			"Correct `mynetworks`; Postfix may be relaying mail for the whole range.",
		},
		{
			"mynetworks", "cannot get mynetworks from Postfix",
			"`postconf` failed, so the agent exempts the networks that it last read.",
			"Run `postconf mynetworks` and fix the error. The agent retries automatically.",
		},
		{
			"proxies", "hosts use the PROXY protocol on port",
			"Too many hosts act as proxies, so further ones can be blocked. Any host that reaches the port can forge client addresses.",
			"Restrict the port to your proxies with a firewall, and add them to `allow` in the config. The warning clears after a day.",
		},
		{
			"proxy settings", "cannot read which proxies the mail server trusts",
			"A query of the mail server's settings failed, so a new proxy can be blocked.",
			"Fix the error shown. The agent retries every five minutes.",
		},
		{
			"proxy connections", "cannot find the proxies that connect to the mail server",
			"The kernel does not report ended connections, so nothing is dropped on the ports that require the PROXY protocol.",
			"Use a kernel with CONFIG_INET_DIAG, and add your proxies to `allow` in the config.",
		},
		{
			"unfiltered ports", "cannot change the filtering of the ports that require the PROXY protocol",
			"The eBPF filter could not be replaced, so it may drop the packets of an unknown proxy, or none on these ports.",
			"Fix the error shown, and reload the agent.",
		},
		{
			"open relay", "this mail server is an open relay",
			"The Postfix or Exim config lets untrusted clients send mail to any recipient, which spammers will abuse.",
			"Restrict mynetworks or relay_from_hosts to your own networks, or add reject_unauth_destination to smtpd_relay_restrictions, as the warning says.",
		},
		{
			"mynetworks", "if another entry covers this range",
			"Exclusions (!) in Postfix's mynetworks are not supported, so an excluded range inside another entry is treated as your own network.",
			"To make the range subject to blocking, list your networks in mynetworks without exclusions.",
		},
		{
			"mynetworks", "ignoring the unsupported entry",
			"An entry in Postfix's mynetworks, such as a lookup table or file, is not supported, so its networks can be blocked.",
			"Add networks that must never be blocked to `allow` in the config.",
		},
	}},
	{"DNS and DNSBLs", []documentedWarning{
		{
			"list", "is not queried because its key cannot be loaded",
			"The `key_file` of a DNSBL is missing, invalid or has unsafe permissions, so that DNSBL is not used.",
			"Fix the key file and reload the agent.",
		},
		{
			"list", "the next health check is at",
			"A DNSBL failed its health check and is suspended until it passes again.",
			"Follow the hint in the warning; see `mxshieldctl manual dnsbl`.",
		},
		{
			"resolvers", "no DNS resolver is responding",
			"DNSBLs are not queried, and DNS-based allowlist entries keep their last results.",
			"Check the resolvers in `dns.resolvers` or `/etc/resolv.conf`.",
		},
		{
			"dns queue", "DNSBL lookups are falling behind",
			"New clients arrive faster than the DNSBLs respond, so older clients wait for their lookup.",
			"Run a resolver on this host and set `dns.resolvers`.",
		},
		{
			"resolv.conf", "cannot read the list of resolvers from",
			"`/etc/resolv.conf` is unreadable, so the agent cannot pick up its resolvers.",
			"Fix the file, or set `dns.resolvers`.",
		},
		{
			"refusals", "but mxshield adds no blocks for it",
			"The mail server rejects clients by a DNSBL that failed the agent's checks, so its listings cause no blocks.",
			"Follow the hint in the warning; see `mxshieldctl manual dnsbl`.",
		},
		{
			"unknown lists", "but mxshield cannot tell which lists it uses",
			"The log does not name the DNSBL, and the agent cannot read it from the mail server's configuration.",
			"Copy the lists to `dns.lists`; see `mxshieldctl manual dnsbl`.",
		},
		{
			"hold budget", "cannot update the pre-accept lookup rate",
			"A reload could not change the rate limit of the pre-accept DNSBL lookup, so the previous limit applies.",
			"Reload again, or restart the agent.",
		},
		{
			"hold", "lookup (dns.before_accept) has stopped",
			"The agent no longer receives new connections from the filter, so new clients are accepted unchecked.",
			"Restart the agent.",
		},
		{
			"hold known", "pre-accept DNSBL lookup may delay them by a second",
			"The known senders could not be written to the filter, so their first connection may be delayed.",
			"Fix the reported error. The agent retries automatically.",
		},
		{
			"hold off", "the pre-accept DNSBL lookup is paused",
			"New clients are accepted without a lookup, for the reason given in the warning.",
			"The lookup resumes automatically. If the reason is a DNSBL or the resolver, fix that.",
		},
		{
			"publish", "cannot publish the blocklist as a DNSBL",
			"The agent cannot listen on the address in `dns.publish`, so the zone is unavailable until a retry succeeds; filtering is not affected.",
			"Free the port (`ss -lpn` shows what uses it), or change the address in `dns.publish` and restart the agent.",
		},
		{
			"own", "or earlier; other mail servers may reject your mail",
			"One of your own IP addresses is listed on a DNSBL.",
			"Fix the cause, such as a compromised account, then run `mxshieldctl lookup IP` to see where to request delisting.",
		},
		{
			"own more", "DNSBL listings in total",
			"Your IP addresses have more than five DNSBL listings, and only the first five are shown as warnings.",
			"Run `mxshieldctl reputation` to see them all.",
		},
	}},
	{"Flood protection", []documentedWarning{
		{
			"flood program", "flood protection is disabled because the kernel rejected",
			"The kernel rejected the flood protection part of the filter; blocks are still enforced.",
			"Use a newer kernel, or set `limits: {flood: false}`.",
		},
		{
			"flood", "cannot list the mail server's connections",
			"The agent cannot query the kernel's sockets, so floods are not detected.",
			"Load the tcp_diag module, and allow AF_NETLINK in the systemd unit.",
		},
		{
			"flood known", "so they may be delayed in a flood",
			"The known senders could not be written to the filter, so a flood may delay them like unknown clients.",
			"Fix the reported error. Allowlist important senders in the meantime.",
		},
		{
			"flood priorities", "so mail servers get no priority in a flood",
			"The agent cannot look up the clients that wait in a flood, so first-time senders wait as long as attackers.",
			"Fix the reported error and restart the agent.",
		},
		{
			"flood room", "the table of known senders is full",
			"Some known senders were evicted and are treated as unknown clients in a flood.",
			"Allowlist important senders.",
		},
		{
			"flood few", "flood mode stays off because most of them",
			"The mail server is at capacity because of a few IP addresses, which may be a proxy, so no client is delayed.",
			"If they are not a proxy, block them or set `limits: {syn_per_source: N}`.",
		},
	}},
	{"Cluster", []documentedWarning{
		{
			"replica", "cannot read the saved replication state",
			"The replication state in the state file is unreadable, so the node fetches all entries from its peers again and forgets which peers were suspended.",
			"Suspend peers again with `mxshieldctl origin suspend` if needed. Restart the agent to clear the warning.",
		},
		{
			"cluster", "this node cannot join the cluster",
			"The key file or the cluster port is unusable, so the node runs standalone and retries every 5 seconds.",
			"Fix the error shown, usually `cluster.key_file` or `cluster.bind`.",
		},
		{
			"cluster address", "peers cannot reach this node at its configured cluster address",
			"The IP address in `cluster.bind` or `cluster.advertise` has been removed from this host, so the node receives nothing from its peers.",
			"Update the setting, or remove it so that the address is detected, and restart the agent.",
		},
		{
			"cluster name", "another node uses the same name as this node",
			"Two nodes have the same name, and names must be unique in a cluster.",
			"Set a different `cluster.name` on one of them and restart it.",
		},
		{
			"cluster breaker", "is suspended, so its entries are not enforced",
			"A peer was suspended on this node, manually or automatically, and its entries are ignored here.",
			"Run `mxshieldctl origin clear NODE` to undo its entries on all nodes, or `mxshieldctl origin resume NODE` to enforce them again.",
		},
		{
			"cluster unreached", "cannot reach these configured peers",
			"A peer in `cluster.peers` has not responded, so nothing is exchanged with it directly.",
			"Check that its agent is running, that the cluster port is open, and that both nodes have the same key and label.",
		},
		{
			"cluster incompatible", "no common protocol version with these peers",
			"The versions of two nodes are too far apart, so nothing is replicated between them.",
			"Upgrade the older agent.",
		},
		{
			"cluster failed", "these peers have stopped responding",
			"A peer that was reachable is now down or cut off; it catches up when it returns.",
			"Check the peer's agent and the network between the nodes.",
		},
		{
			"cluster lag", "have been missing for over a minute",
			"This node lacks blocks or unblocks that a peer has created.",
			"Open the cluster port for TCP and UDP in both directions, and run `mxshieldctl status` on the peer.",
		},
		{
			"cluster differs", "have differed from this node's for over five minutes",
			"Two nodes have different entries, and sending them again has not helped, so a client may be blocked on only one.",
			"Run `mxshieldctl status` on both nodes, and look for rejected entries or a wrong clock.",
		},
		{
			"cluster udp", "UDP is blocked between this node and",
			"UDP packets to or from a peer are dropped, so the node falls back to TCP.",
			"Open the cluster port for UDP in both directions.",
		},
		{
			"cluster udp", "are being lost, so this node uses TCP",
			"Small UDP packets reach a peer but large ones do not, so the node falls back to TCP.",
			"Check the MTU and the firewall; the path must carry packets of 1280 bytes.",
		},
		{
			"cluster problem", "problems were detected with these peers",
			"A peer has the problem that the warning shows.",
			"Run `mxshieldctl peers`, and `mxshieldctl status` on that peer.",
		},
		{
			"cluster clocks", "the clocks of these peers differ from",
			"A peer's clock differs by more than 10 seconds; a node that is 30 seconds off the cluster median stops sending new entries.",
			"Synchronize the clocks with NTP.",
		},
		{
			"cluster budget", "automatic blocks are on hold because a peer",
			"A peer exceeded its limit for new automatic blocks, and the excess is not enforced yet.",
			"Wait if the blocks are correct. Otherwise run `mxshieldctl origin clear NODE`.",
		},
		{
			"cluster unknown", "of a type that this version does not support",
			"A peer with a newer version sent data that this agent skipped.",
			"Upgrade this agent.",
		},
		{
			"cluster breaker", "whose mail this node recently accepted",
			"A peer suddenly blocked many clients that recently delivered mail here, so this node suspended it and does not enforce its entries.",
			"Check the peer. Run `mxshieldctl origin clear NODE` to undo its entries on all nodes, or `mxshieldctl origin resume NODE` to trust it again.",
		},
		{
			"cluster opened", "to restore the blocks on this node",
			"A peer unblocked or allowlisted a large share of the blocked clients in a short time.",
			"If this was unintended, run `mxshieldctl origin suspend NODE` to restore the blocks on this node, or `mxshieldctl origin clear NODE` for all nodes.",
		},
		{
			"cluster clock", "the median of its peers",
			"This node's clock differs too much from its peers' clocks, so its changes are not replicated.",
			"Correct the clock, for example with NTP.",
		},
		{
			"cluster clock", "this node's clock was set back by",
			"This node's clock is behind the timestamps of its own entries, so its changes are not replicated.",
			"Check the clock. Replication resumes when the clock has caught up.",
		},
		{
			"cluster epoch", "reports a start time in the future",
			"A peer's start time is ahead of this node's clock, so its entries are rejected until then.",
			"Check the clocks of both nodes.",
		},
		{
			"cluster early", "have a timestamp in the future",
			"A peer's entries are timestamped ahead of this node's clock and take effect only at that time.",
			"Check the clocks of both nodes.",
		},
		{
			"cluster lanes", "entries from new or restarted nodes are rejected",
			"This node tracks the maximum number of replication epochs (one or two per agent start), so it rejects entries from new ones.",
			"Look for a node that restarts repeatedly, or that is faulty or compromised.",
		},
		{
			"cluster jump", "the node may be faulty or compromised",
			"A peer announced an implausibly large jump in its sequence numbers, which is accepted only in limited steps.",
			"Check the peer. Run `mxshieldctl origin suspend NODE` if you do not trust it.",
		},
		{
			"cluster own numbers", "which it never assigned",
			"Peers hold entries in this node's name that it did not create, so this node renumbered its entries.",
			"Check whether two nodes have the same cluster.name.",
		},
		{
			"cluster forged", "in the name of another node",
			"A peer sent a message that claims to come from another node, and the message was rejected.",
			"Check whether the peer is compromised. If so, suspend it and replace the cluster key.",
		},
		{
			"cluster full", "cannot store more entries from peers",
			"The blocklist is full, so new entries from peers are not enforced on this node.",
			"Remove blocks, or use shorter block durations.",
		},
		{
			"cluster refused", "rejected an entry from node",
			"A peer sent an entry that this node considers invalid, so the entry is not enforced here.",
			"Read the reason in the warning, and check that both nodes run the same release.",
		},
	}},
	{"Feeds and GeoIP", []documentedWarning{
		{
			"geoip", "is out of date (built on",
			"A GeoIP database is old, so networks and countries may be wrong.",
			"Check the job that updates the database.",
		},
		{
			"geoip", "cannot load GeoIP database",
			"A GeoIP database is missing or invalid; the previously loaded version, if any, stays in use.",
			"Download the database again, or correct its path under `geoip`.",
		},
		{
			"feed", "an update is held for approval because",
			"A new version of a feed looks risky (it covers known senders or an allowlisted network, is very broad, or changed sharply in size), so the previous list, if any, stays active.",
			"Review the reason, then run `mxshieldctl feed accept NAME` to activate the update.",
		},
		{
			"feed", "has not been updated",
			"Downloads of a feed have failed for three refresh intervals; the last good list stays active for one week.",
			"Check the feed's URL and outbound access, depending on the error shown.",
		},
		{
			"feed", "has failed to load",
			"A feed's file or CrowdSec LAPI has been failing for 10 minutes; the last good list stays active until it expires.",
			"Check the file, or the LAPI's URL and API key, depending on the error shown.",
		},
		{
			"feed", "has had no list to enforce",
			"A feed has no active list and has been failing for 10 minutes, so it blocks nothing.",
			"Fix the error shown. Run `mxshield-agent check` to test the feed's source.",
		},
		{
			"feed", "cannot restore a saved feed",
			"The saved copy of a feed could not be loaded at startup, so only its entries that are still in the eBPF filter are blocked, until they expire.",
			"Load a manually added feed again, or remove it with `mxshieldctl feed remove`. A feed from the config is restored by its next download.",
		},
	}},
	{"Accounts and abuse reports", []documentedWarning{
		{
			"abuseipdb", "AbuseIPDB lookups and reports are disabled",
			"The AbuseIPDB API key could not be read, so nothing is looked up or reported there; abuse reports by email still work.",
			"Check the file set in `abuseipdb.key_file` and its permissions, then restart the agent.",
		},
		{
			"abuseipdb reports", "cannot send reports to AbuseIPDB",
			"AbuseIPDB is unreachable or returns errors, so reports are queued and retried.",
			"Check the API key and outbound HTTPS access, depending on the error shown.",
		},
		{
			"accounts guessed", "each attacking IP address is limited to one attempt",
			"An account is under a distributed brute-force attack; the owner can still log in.",
			"Run `mxshieldctl accounts LOGIN` for details, and make sure that the account has a strong password.",
		},
		{
			"accounts entered", "login from a new network during a brute-force attack",
			"An account under attack had a successful login from a new network, so its password may have been guessed.",
			"Confirm the login with the account owner. If the owner does not recognize it, reset the password and close the account's sessions.",
		},
		{
			"accounts hacked", "possibly compromised account is sending mail",
			"An account's outgoing mail differs sharply from its baseline; mxshield does not stop the account from sending.",
			"Run `mxshieldctl accounts LOGIN` for the next steps. Close the incident with `mxshieldctl accounts clear` and `--fixed` or `--false-positive`.",
		},
		{
			"accounts locked", "possibly compromised account was locked by account_hook",
			"An account's outgoing mail differed sharply from its baseline, and `account_hook` has locked it. Its owner cannot log in.",
			"Run `mxshieldctl accounts LOGIN` for the next steps. `mxshieldctl accounts clear` closes the incident and runs `unlock_hook`.",
		},
	}},
	{"Notifications, listeners and hooks", []documentedWarning{
		{
			"watcher failed", "failed and may have missed blocklist changes",
			"A hook run by `mxshieldctl watch` failed within the last minute, so the system that it updates may be out of sync.",
			"Check `journalctl -u 'mxshield-watch@*'` and fix the hook.",
		},
		{
			"desk|complain|watch|sender", "is unavailable and will be retried",
			"The agent cannot open one of its Unix sockets, so the helpdesk, complaints, watch hooks or the self-service page cannot reach it.",
			"Fix the error shown, such as a missing or read-only socket directory. The agent retries automatically.",
		},
		{
			"blocked page", "cannot sign links to the self-service page",
			"The cluster key file cannot be read, so reject messages have no link and existing links do not work.",
			"Restore the cluster key file and make it readable by the agent.",
		},
		{
			"answers", "cannot start the tell_blocked responder",
			"Blocked senders get no reject message, and their connections time out instead.",
			"Fix the error shown, such as a missing kernel feature, and restart the agent; or turn off `tell_blocked`.",
		},
		{
			"answers", "the tell_blocked responder has stopped",
			"The responder failed, so the connections of blocked senders time out without a reject message.",
			"Check the error in the warning and in `journalctl -u mxshield-agent`, then restart the agent.",
		},
		{
			"watchers off", "cannot resume the watch clients",
			"After `mxshieldctl on`, the `watch` clients are still paused and report an empty blocklist.",
			"Fix the reported error, then run `mxshieldctl on` again.",
		},
		{
			"metrics", "cannot serve Prometheus metrics",
			"The agent cannot listen on the `metrics` address, so `/metrics` and `/healthz` are unavailable until a retry succeeds.",
			"Free the port (`ss -lpn` shows what uses it), or change `metrics` in the config and restart the agent.",
		},
		{
			"messages", "delivery has been failing since",
			"A notification channel or hook is failing; notifications are retried for up to three days unless the error is permanent, and hook calls are not retried.",
			"Fix the error shown, then run `mxshieldctl notify test`.",
		},
	}},
	{"Internal errors", []documentedWarning{
		{
			"skipped", "the agent skipped work because of internal errors",
			"The agent recovered from a panic and skipped the input that caused it.",
			"Report the bug with the stack trace from `journalctl -u mxshield-agent`.",
		},
		{
			"task", "was restarted after an internal error",
			"A background task panicked and was restarted; blocking is not affected.",
			"Report the bug with the stack trace from `journalctl -u mxshield-agent`.",
		},
	}},
}
