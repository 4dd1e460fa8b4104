package diagnose

// This file has what can happen to a message in calls_test.go, in the words of Postfix and Exim.

type fate struct {
	postfix, exim string // log lines without a timestamp; exim is empty if there is no such case
	reason        string // pattern for the explanation of a failure; empty if the message was delivered
	isAboutServer bool   // the rejection applies to all mail of the host
	source        string // a client that no SPF record lists, instead of the sender's server
}

const (
	postfixQueued = "cleanup[8]: {id}: message-id=<{id}@id.example>\n" +
		"qmgr[9]: {id}: from=<{from}>, size=900, nrcpt=1 (queue active)\n"
	postfixReceived = "smtpd[7]: {id}: client=host.example[{ip}]\n" + postfixQueued
	postfixLMTP     = "to=<pat@ours.example>, relay=mx1.ours.example[private/dovecot-lmtp], delay=1, delays=1/0/0/0, "
	postfixSaved    = postfixLMTP + "dsn=2.0.0, status=sent (250 2.0.0 Saved)\n"
	postfixFull     = postfixLMTP + "dsn=5.2.2, status=bounced (host mx1.ours.example[private/dovecot-lmtp] said: " +
		"552 5.2.2 <pat@ours.example> Quota exceeded (mailbox for user is full) (in reply to end of DATA command))\n"

	postfixToFilter = "smtp[10]: {id}: to=<pat@ours.example>, relay=127.0.0.1[127.0.0.1]:10024, delay=1, delays=0/0/0/1, "
	postfixFiltered = postfixReceived + "smtpd[11]: {copy}: client=localhost[127.0.0.1]\n" +
		"cleanup[8]: {copy}: message-id=<{id}@id.example>\n" +
		"qmgr[9]: {copy}: from=<{from}>, size=1400, nrcpt=1 (queue active)\n" +
		postfixToFilter + "dsn=2.0.0, status=sent (250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as {copy})\n"

	eximReceived = "{id} <= {from} H=host.example [{ip}] P=esmtps S=900\n"
	eximSaved    = "{id} => pat <pat@ours.example> R=local_user T=maildir_home\n{id} Completed\n"
)

func rejectedWith(code, text, reason string) fate {
	return fate{
		postfix: "smtpd[7]: NOQUEUE: reject: RCPT from host.example[{ip}]: " + code + " " + text +
			"; from=<{from}> to=<pat@ours.example> proto=ESMTP helo=<host.example>\n",
		exim:   "H=host.example [{ip}] F=<{from}> rejected RCPT <pat@ours.example>: " + text + "\n",
		reason: reason,
	}
}

func stoppedOnArrival(action string) string {
	return "smtpd[7]: {id}: client=host.example[{ip}]\ncleanup[8]: {id}: message-id=<{id}@id.example>\n" +
		"cleanup[8]: {id}: " + action + ": END-OF-MESSAGE from host.example[{ip}]: milter triggers an action; " +
		"from=<{from}> to=<pat@ours.example> proto=ESMTP helo=<host.example>\n"
}

func aboutServer(f fate) fate {
	f.isAboutServer = true
	return f
}

var neverSent fate

// The first fate is a plain delivery.
var fates = []fate{
	{postfix: postfixReceived + "lmtp[10]: {id}: " + postfixSaved, exim: eximReceived + eximSaved},
	{postfix: postfixFiltered + "lmtp[12]: {copy}: " + postfixSaved},

	// These fail after their acceptance.
	{
		postfix: postfixReceived + "lmtp[10]: {id}: " + postfixFull,
		exim:    eximReceived + "{id} ** pat@ours.example R=local_user T=maildir_home: mailbox is full\n",
		reason:  "bounced.*full",
	},
	{postfix: postfixFiltered + "lmtp[12]: {copy}: " + postfixFull, reason: "bounced.*full"},
	{
		postfix: postfixReceived + postfixToFilter + "dsn=2.7.0, status=sent (250 2.7.0 Ok, discarded, id=01234-05 - spam)\n",
		exim:    eximReceived + "{id} => :blackhole: <pat@ours.example> R=system_aliases\n",
		reason:  "discarded",
	},
	{postfix: postfixReceived + postfixToFilter + "dsn=2.5.0, status=sent (250 2.5.0 Ok, id=19-9, BOUNCE)\n", reason: "bounced"},
	{postfix: stoppedOnArrival("milter-discard"), reason: "discarded.*the filter's log"},
	{
		postfix: postfixReceived + "smtp[10]: {id}: to=<pat@far.example>, orig_to=<pat@ours.example>, " +
			"relay=mx.far.example[198.18.8.8]:25, delay=1, delays=1/0/0/0, dsn=5.7.23, status=bounced " +
			"(host mx.far.example[198.18.8.8] said: 550 5.7.23 SPF check failed (in reply to RCPT TO command))\n",
		reason: `bounced.*"550 5.7.23`, // the check was about our server, so it must be quoted
	},

	// These have not failed: one is on hold, and the other reaches one of two destinations.
	{postfix: stoppedOnArrival("milter-hold")},
	{
		postfix: postfixReceived + "local[10]: {id}: to=<archive@ours.example>, relay=local, delay=1, delays=1/0/0/0, " +
			"dsn=2.0.0, status=sent (delivered to file: /dev/null)\nlmtp[10]: {id}: " + postfixSaved,
		exim: eximReceived + "{id} => :blackhole: <archive@ours.example> R=system_aliases\n" + eximSaved,
	},

	// These come from users who have logged in, also on port 25, and from the gateway of a container network.
	{
		postfix: "submission/smtpd[7]: {id}: client=host.example[{ip}], sasl_method=PLAIN, sasl_username=joe\n" +
			postfixQueued + "lmtp[10]: {id}: " + postfixSaved,
		exim:   "{id} <= {from} H=host.example [{ip}] P=esmtpsa A=plain:joe S=900\n" + eximSaved,
		source: "198.18.4.4",
	},
	{
		postfix: "smtpd[7]: {id}: client=host.example[{ip}], sasl_method=PLAIN, sasl_username=joe\n" +
			postfixQueued + "lmtp[10]: {id}: " + postfixSaved,
		source: "2001:db8:4::4",
	},
	{
		postfix: rejectedWith("550 5.1.1", "<pat@ours.example>: Recipient address rejected: User unknown", "").postfix,
		exim:    rejectedWith("", "Unrouteable address", "").exim,
		reason:  "unknown",
		source:  "172.18.0.1",
	},

	rejectedWith("550 5.1.1", "<pat@ours.example>: Recipient address rejected: User unknown", "user unknown"),
	aboutServer(rejectedWith("554 5.7.1", "Service unavailable; Client host [{ip}] blocked using zen.spamhaus.org", "DNSBL")),
	aboutServer(rejectedWith("550 5.7.1", "SPF check failed.", "SPF check failed")),

	// One word of these replies suggests a wrong reason, so they must be quoted.
	rejectedWith("554 5.7.1", "<pat@ours.example>: Recipient address rejected: Blacklisted", `"[^"]*Blacklisted`),
	rejectedWith("554 5.7.1", "<pat@ours.example>: Recipient address rejected: Throttling quota exceeded", `"[^"]*Throttling`),
	rejectedWith("450 4.1.1", "<pat@ours.example>: Recipient address rejected: unverified address: timeout", `"[^"]*unverified`),
}
