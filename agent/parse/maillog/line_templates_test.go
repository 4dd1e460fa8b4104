package maillog

import "strings"

// A lineTemplate is an MTA log line for the client 192.0.2.1, in which @ marks client-controlled text.
type lineTemplate struct {
	tag, msg string
	quote    bool // the MTA escapes quotes and backslashes in the client's text
	maxLen   int  // length to which the MTA truncates the client's text; 0 for no limit
}

// openSessionLine starts an OpenSMTPD session of 192.0.2.1.
const (
	openSessionID   = "0123456789abcdef"
	openSessionLine = syslogHeader + "smtpd[1]: " + openSessionID + " smtp connected address=192.0.2.1 host=x"
)

var lineTemplates = map[MTA][]lineTemplate{
	Postfix: {
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: reject: RCPT from h.example.net[192.0.2.1]: 550 5.1.1 <@>: " +
				"Recipient address rejected: User unknown in local recipient table; " +
				"from=<@> to=<@> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "4A1B2C3D4E: reject: RCPT from unknown[192.0.2.1]:4000: 550 5.7.1 <@>: " +
				"Recipient address rejected: @; from=<@> to=<honeypot@example.org> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: reject: HELO from unknown[192.0.2.1]: 504 5.5.2 <@>: Helo command rejected: " +
				"need fully-qualified hostname; proto=SMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: reject: MAIL from unknown[192.0.2.1]: 550 5.1.8 <@>: Sender address rejected: " +
				"Domain not found; from=<@> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: reject: RCPT from unknown[192.0.2.1]: 554 5.7.1 Service unavailable; " +
				"Helo command [@] blocked using rhsbl.example; @; from=<@> to=<@> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: reject: RCPT from unknown[192.0.2.1]: 554 5.7.1 Service unavailable; " +
				"Client host [192.0.2.1] blocked using bl.example; from=<@> to=<@> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: reject_warning: RCPT from unknown[192.0.2.1]: 450 4.7.1 <@>: Helo command rejected: " +
				"Host not found; from=<@> to=<@> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: reject: VRFY from unknown[192.0.2.1]: 550 5.1.1 <@>: Recipient address rejected: " +
				"User unknown; to=<@> proto=SMTP helo=<@>",
		},
		{
			tag: "postfix/smtpd",
			msg: "NOQUEUE: milter-reject: RCPT from unknown[192.0.2.1]: 550 5.7.1 @; " +
				"from=<@> to=<@> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/submission/smtpd",
			msg: "warning: unknown[192.0.2.1]: SASL @ authentication failed: @, sasl_username=@",
		},
		{tag: "postfix/smtpd", msg: "warning: non-SMTP command from unknown[192.0.2.1]: @"},
		{tag: "postfix/smtpd", msg: "warning: unknown[192.0.2.1] sent non-SMTP command: @"},
		{tag: "postfix/smtpd", msg: "warning: Illegal address syntax from unknown[192.0.2.1] in RCPT command: @"},
		{tag: "postfix/smtpd", msg: "improper command pipelining after EHLO from unknown[192.0.2.1]: @"},
		{tag: "postfix/smtpd", msg: "warning: bad ETRN @ from unknown[192.0.2.1]"},
		{tag: "postfix/smtpd", msg: "warning: reject: ETRN @... from unknown[192.0.2.1]"},
		{
			tag: "postfix/smtpd",
			msg: "4A1B2C3D4E: client=unknown[192.0.2.1], sasl_method=@, sasl_username=@, sasl_sender=@",
		},
		{
			tag: "postfix/smtpd",
			msg: "4A1B2C3D4E: client=unknown[192.0.2.1], sasl_method=PLAIN, sasl_username=@, " +
				"orig_client=@[192.0.2.99]",
		},
		{tag: "postfix/smtpd", msg: "unknown[192.0.2.1]: Untrusted: subject_CN=@, issuer=@, fingerprint=192.0.2.99"},
		{tag: "postfix/postscreen", msg: "PREGREET 99 after 0.1 from [192.0.2.1]:99: @"},
		{tag: "postfix/postscreen", msg: "COMMAND PIPELINING from [192.0.2.1]:99 after EHLO: @"},
		{tag: "postfix/postscreen", msg: "NON-SMTP COMMAND from [192.0.2.1]:99 after CONNECT: @"},
		{
			tag: "postfix/postscreen",
			msg: "NOQUEUE: reject: RCPT from [192.0.2.1]:99: 550 5.7.1 Service unavailable; " +
				"client [192.0.2.1] blocked using bl.example; from=<@>, to=<@>, proto=ESMTP, helo=<@>",
		},
		{
			tag: "postfix/cleanup",
			msg: "4A1B2C3D4E: milter-reject: END-OF-MESSAGE from unknown[192.0.2.1]: 5.7.1 @; " +
				"from=<@> to=<@> proto=ESMTP helo=<@>",
		},
		{
			tag: "postfix/cleanup",
			msg: "4A1B2C3D4E: reject: header Subject: @ from unknown[192.0.2.1]; " +
				"from=<@> to=<@> proto=ESMTP helo=<@>: 5.7.1 x",
			maxLen: 200,
		},
		{tag: "postfix/cleanup", msg: "4A1B2C3D4E: reject: body @ from local 192.0.2.99; from=<@>", maxLen: 200},
		{tag: "postfix/cleanup", msg: "4A1B2C3D4E: message-id=@ 192.0.2.99"},
		{
			tag: "postfix/smtp",
			msg: "4A1B2C3D4E: to=<@>, relay=@[192.0.2.99]:25, status=bounced (host @[192.0.2.99] said: " +
				"550 5.1.1 <@>: Recipient address rejected: User unknown)",
		},
	},
	Exim: {
		{tag: "exim", msg: "H=(@) [192.0.2.1] F=<s@example.com> rejected RCPT <r@example.org>: Unrouteable address"},
		{tag: "exim", msg: "H=(h) [192.0.2.1] F=<@> rejected RCPT <r@example.org>: Unrouteable address"},
		{tag: "exim", msg: "H=(h) [192.0.2.1] F=<s@example.com> rejected RCPT <@>: @"},
		{
			tag: "exim",
			msg: "H=(@) [192.0.2.1] F=<s@example.com> rejected RCPT <r@example.org>: " +
				"rejected because 192.0.2.1 is in a black list at bl.example",
		},
		{
			tag: "exim",
			msg: "H=(@) [192.0.2.1] F=<s@example.com> rejected RCPT <r@example.org>: " +
				"192.0.2.1 is listed at bl.example (127.0.0.2: x)",
		},
		{tag: "exim", msg: "H=(h) [192.0.2.1] F=<@> rejected RCPT <@>: 192.0.2.1 is listed at bl.example"},
		{tag: "exim", msg: "H=(h) [192.0.2.1] F=<@> rejected RCPT <@>"},
		{
			tag: "exim",
			msg: "H=(h) [192.0.2.1] rejected MAIL <@>: JunkMail rejected - (@) [192.0.2.1]:4000 is in an RBL: x",
		},
		{tag: "exim", msg: "H=h [192.0.2.1] U=@ F=<@> rejected RCPT <@>: @"},
		{
			tag: "exim",
			msg: "login authenticator failed for (h) [192.0.2.1]: 535 Incorrect authentication data (set_id=@)",
		},
		{
			tag: "exim",
			msg: "login authenticator failed for (@) [192.0.2.1]: 535 Incorrect authentication data (set_id=@)",
		},
		{tag: "exim", msg: `SMTP syntax error in "@" H=(h) [192.0.2.1] unrecognized command`},
		{tag: "exim", msg: "unqualified verify rejected: <@> H=(h) [192.0.2.1]"},
		{tag: "exim", msg: "unqualified recipient rejected: <@> H=(@) [192.0.2.1]"},
		{tag: "exim", msg: `SMTP syntax error in "@" H=(@) [192.0.2.1] unrecognized command`},
		{tag: "exim", msg: `SMTP protocol synchronization error (x): rejected "@" H=[192.0.2.1] next input="@"`},
		{
			tag: "exim",
			msg: `SMTP call from (@) [192.0.2.1] dropped: too many syntax or protocol errors (last command was ` +
				`"@")`,
		},
		{tag: "exim", msg: `1rgXyz-0001Ab-Cd <= "@"@example.com H=(@) [192.0.2.1] P=esmtp S=1 T="@"`, quote: true},
		{
			tag: "exim",
			msg: `1rgXyz-0001Ab-Cd <= s H=h [192.0.2.1] P=esmtp S=1 T="@" from <@> for @ honeypot@example.org`,
		},
		{
			tag:   "exim",
			msg:   `1rgXyz-0001Ab-Cd F="@"@example.com H=(@) [192.0.2.1] P=esmtp rejected by local_scan(): @`,
			quote: true,
		},
		{
			tag: "exim",
			msg: "1rgXyz-0001Ab-Cd SMTP connection from (@) [192.0.2.1]:4000 I=[192.0.2.99]:25 closed by DROP in " +
				"ACL",
		},
		{
			tag: "exim",
			msg: `SMTP protocol error in "x" H=(t) [192.0.2.98] @" H=(h) [192.0.2.1] AUTH command used when not ` +
				`advertised`,
		},
		{tag: "exim", msg: "VRFY failed for @ H=(h) [192.0.2.1]"},
		{tag: "exim", msg: "VRFY failed for <@> H=(@) [192.0.2.1]:4000 I=[192.0.2.99]:25 U=@"},
		{tag: "exim", msg: `rejected "EHLO @" from (@) [192.0.2.1]`},
		{tag: "exim", msg: `rejected "HELO @" from [192.0.2.1]`},
		{tag: "exim", msg: "rejected MAIL FROM:<@> H=(@) [192.0.2.1]: message too big: size=9000 max=5000"},
		{tag: "exim", msg: "H=(h) [192.0.2.1] F=<@> RCPT <@>: discarded by RCPT ACL"},
		{tag: "exim", msg: "DSH=h (@) [192.0.2.1] F=<@> rejected RCPT <@>: @"},
		{
			tag: "exim",
			msg: `1rgXyz-0001Ab-Cd <= "@"@example.com DS H=h (@) [192.0.2.1] I=[192.0.2.99]:25 Ci=1 P=esmtp S=1 ` +
				`T="@"`,
			quote: true,
		},
		{tag: "exim", msg: "SMTP connection Ci=1 from (@) [192.0.2.1]:4000 I=[192.0.2.99]:25 lost D=1s"},
		{tag: "exim", msg: "1rgXyz-0001Ab-Cd SMTP connection lost after final dot H=(@) [192.0.2.1] P=esmtp"},
		{
			tag: "exim",
			msg: "1rgXyz-0001Ab-Cd SMTP data timeout (message abandoned) on connection from (@) [192.0.2.1] " +
				"F=<@> D=1s",
		},
		{
			tag: "exim",
			msg: "overlong message header line received from (@) [192.0.2.1] (more than 9 characters): " +
				"message abandoned",
		},
		{tag: "exim", msg: `1rgXyz-0001Ab-Cd => @ <honeypot@example.org> R=@ T=x H=mx [192.0.2.99]`},
		{tag: "exim", msg: `1rgXyz-0001Ab-Cd H=mx [192.0.2.99]: @`},
		{tag: "exim", msg: `1rgXyz-0001Ab-Cd ** r@x H=mx [192.0.2.99]: @`},
	},
	Sendmail: {
		{
			tag: "sm-mta",
			msg: "622A1abC012345: ruleset=check_rcpt, arg1=<@>, relay=h [192.0.2.1], " +
				"reject=550 5.1.1 <@>... User unknown",
		},
		{
			tag: "sm-mta",
			msg: "622A1abC012345: ruleset=check_rcpt, arg1=<r>, relay=@@h [192.0.2.1], " +
				"reject=550 5.1.1 <r>... User unknown",
		},
		{
			tag: "sm-mta",
			msg: "ruleset=check_relay, arg1=@, arg2=192.0.2.1, relay=h [192.0.2.1], " +
				"reject=421 4.3.2 Connection rate limit exceeded.",
		},
		{
			tag: "sm-mta",
			msg: "622A1abC012345: ruleset=check_rcpt, arg1=<@>, relay=h [192.0.2.1], " +
				"reject=550 5.7.1 <@>... Rejected: 192.0.2.1 listed at bl.example",
		},
		{
			tag: "sm-mta",
			msg: "622A1abC012345: rejecting commands from  [192.0.2.1] due to pre-greeting traffic after 0 " +
				"seconds",
		},
		{tag: "sm-mta", msg: "622A1abC012345: h [192.0.2.1]: expn @ [rejected]"},
		{tag: "sm-mta", msg: "622A1abC012345: AUTH failure (@): x, user=@, relay=h [192.0.2.1]"},
		{tag: "sm-mta", msg: "622A1abC012345: AUTH=server, relay=h [192.0.2.1], authid=@, mech=PLAIN, bits=0"},
		{tag: "sm-mta", msg: "AUTH=server, relay=[192.0.2.1], authid=@, mech=PLAIN, bits=0"},
		{tag: "sm-mta", msg: `622A1abC012345: AUTH decode64 error [-5 for "@"], relay=[192.0.2.1]`},
		{tag: "sm-mta", msg: `622A1abC012345: [192.0.2.1]: probable open proxy: command=@`},
		{tag: "sm-mta", msg: `622A1abC012345: collect: relay=[192.0.2.1], from=<@>, info=unexpected close`},
		{
			tag: "sm-mta",
			msg: "622A1abC012345: from=<@>, size=1, class=0, nrcpts=1, msgid=<@>, proto=SMTP, daemon=MTA, " +
				"relay=h [192.0.2.1]",
		},
		{tag: "sm-mta", msg: "622A1abC012345: lost input channel from @@h [192.0.2.1] to MTA after rcpt"},
		{tag: "sm-mta", msg: "622A1abC012345: h [192.0.2.1]: VRFY @ [rejected]"},
		{tag: "sm-mta", msg: "622A1abC012345: to=<@>, relay=mx [192.0.2.99], stat=@"},
		{tag: "sm-mta", msg: "622A1abC012345: Milter: to=<@>, reject=550 5.1.1 <@>... User unknown"},
		{tag: "sm-mta", msg: "622A1abC012345: Milter: data, reject=550 5.7.1 @"},
		{tag: "sm-mta", msg: "622A1abC012345: Milter: cmd=data, reject=451 4.7.1 @"},
		{tag: "sm-mta", msg: "622A1abC012345: <@>... User unknown"},
		{
			tag: "sm-mta",
			msg: "622A1abC012345: to=<honeypot@example.org>, ctladdr=<@>, relay=mx [192.0.2.99], stat=Sent",
		},
	},
	OpenSMTPD: {
		{
			tag:   "smtpd",
			msg:   openSessionID + ` smtp failed-command command="@" result="550 Invalid recipient: @"`,
			quote: true,
		},
		{
			tag: "smtpd",
			msg: openSessionID + ` smtp failed-command command="@" result="524 5.2.4 Mailing list expansion problem: <@>"`,
		},
		{tag: "smtpd", msg: openSessionID + ` smtp envelope evpid=1 from=<@> to=<@>`},
		{tag: "smtpd", msg: openSessionID + ` smtp envelope evpid=1 from=<@> to=<honeypot@example.org>`},
		{tag: "smtpd", msg: openSessionID + ` smtp authentication user=@ result=permfail`},
		{tag: "smtpd", msg: openSessionID + ` smtp bad-input result="500 @"`, quote: true},
		{tag: "smtpd", msg: `smtp-in: Failed command on session ` + openSessionID + `: "@" => 550 @`, quote: true},
		{tag: "smtpd", msg: `smtp-in: Accepted authentication for user @ on session ` + openSessionID},
		{
			tag:   "smtpd",
			msg:   `fedcba9876543210 smtp event=failed-command address=192.0.2.1 host=@ command="@" result="550 @"`,
			quote: true,
		},
		{tag: "smtpd", msg: `fedcba9876543210 mta error @`},
	},
	Dovecot: {
		{
			tag: "dovecot",
			msg: "imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<@>, method=PLAIN, " +
				"rip=192.0.2.1, lip=192.0.2.25, session=<x>",
		},
		{
			tag: "dovecot",
			msg: "imap-login: Login: user=<@>, method=PLAIN, rip=192.0.2.1, lip=192.0.2.25, mpid=1, TLS, " +
				"session=<x>",
		},
		{
			tag: "dovecot",
			msg: "imap-login: Aborted login (auth failed, 1 attempts): user=<@>, method=PLAIN, rip=192.0.2.1",
		},
		{
			tag: "dovecot",
			msg: "imap-login: Aborted login (auth failed, 1 attempts): user=<@>, method=PLAIN, rip=192.0.2.1, " +
				"TLS, session=<x>",
		},
		{
			tag: "dovecot",
			msg: "imap-login: Disconnected (proxy dest auth failed): user=<@>, method=PLAIN, rip=192.0.2.1, " +
				"lip=192.0.2.25, session=<x>",
		},
		{
			tag: "auth",
			msg: "pam_sss(dovecot:auth): authentication failure; " +
				"logname= uid=0 euid=0 tty=dovecot ruser=@ rhost=192.0.2.1 user=@",
		},
		{tag: "dovecot", msg: "imap-login: Login: user=<@>, method=PLAIN, rip=192.0.2.1, lport=993, session=<x>"},
		{tag: "dovecot", msg: "imap-login: Login: user=@, method=PLAIN, rip=192.0.2.1:40112, lip=192.0.2.25:993"},
		{tag: "dovecot", msg: "auth: Error: sql(@,192.0.2.1): Password query failed: syntax error near @"},
		{tag: "dovecot", msg: "auth(@,192.0.2.1,sasl:plain): Error: passwd-file: stat(/etc/@) failed: Not a directory"},
		{tag: "dovecot", msg: "auth: passwd-file(@,192.0.2.1): Password mismatch (given password: @)"},
		{
			tag: "dovecot",
			msg: "auth-worker(1): conn unix:auth-worker (pid=1,uid=2): auth-worker<7>: sql(@,192.0.2.1,<x>): " +
				"unknown user",
		},
		{tag: "dovecot", msg: "auth(@,192.0.2.1,sasl:plain)<x>: Info: sql: Password mismatch (given password: @)"},
		{
			tag: "dovecot",
			msg: "auth-worker(@,192.0.2.1)<72><x>: request [1]: sql: Password mismatch (given password: @)",
		},
		{
			tag: "auth",
			msg: "pam_unix(dovecot:auth): authentication failure; " +
				"logname= uid=0 euid=0 tty=dovecot ruser=@ rhost=192.0.2.1  user=x",
		},
	},
	Courier: {
		{tag: "imapd", msg: "LOGIN FAILED, user=@, ip=[::ffff:192.0.2.1]"},
		{tag: "imapd", msg: "LOGIN, user=@, ip=[::ffff:192.0.2.1], port=[1], protocol=IMAP"},
		{tag: "courieresmtpd", msg: "error,relay=::ffff:192.0.2.1,from=<@>,to=<@>: 550 User unknown."},
		{tag: "courieresmtpd", msg: "error,relay=::ffff:192.0.2.1,ident=@,from=<@>,to=<@>: 550 User unknown."},
		{tag: "courieresmtpd", msg: `error,relay=::ffff:192.0.2.1,msg="535 Authentication failed.",cmd: @`},
		{
			tag: "courieresmtpd",
			msg: "error,relay=::ffff:192.0.2.1,from=<@>,to=<honeypot@example.org>: 550 User unknown.",
		},
		{tag: "courierd", msg: "started,id=1.2,from=<@>,module=@,host=[192.0.2.99],addr=<honeypot@example.org>"},
		{tag: "courierd", msg: "newmsg,id=1.2: dns; @ (h [::ffff:192.0.2.1])"},
		{tag: "courierd", msg: "newmsg,id=1.2, auth=@: dns; @ (h [::ffff:192.0.2.1])"},
		{tag: "courieresmtpd", msg: "error,relay=::ffff:192.0.2.1,port=1,from=<@...,to=<@...: 550 User <@..."},
		{
			tag: "courieresmtpd",
			msg: `error,relay=::ffff:192.0.2.1,port=1,msg="535 Authentication failed.",cmd: AUTH PLAIN @ @`,
		},
		{tag: "sieve", msg: "badlogin: h[192.0.2.1] PLAIN @"},
		{
			tag:   "imap",
			msg:   `event=login.bad r.clienthost="h [192.0.2.1]" u.username="@" login.mech=PLAIN error="@"`,
			quote: true,
		},
		{tag: "imap", msg: `event=login.good r.sessionid=x-1 r.clienthost=[192.0.2.1] u.username=@ login.mech=PLAIN`},
		{tag: "imap", msg: "badlogin: h [192.0.2.1] plaintext @ SASL(-13): authentication failure"},
		{tag: "cyrus/imap", msg: "badlogin: [192.0.2.1] plaintext (@) [SASL(-13): user not found: checkpass failed]"},
		{tag: "cyrus/imap", msg: "login: h [192.0.2.1] @ plaintext User logged in SESSIONID=<x>"},
		{tag: "cyrus/imap", msg: "badlogin: [192.0.2.1] plaintext (@) invalid user"},
		{tag: "cyrus/imap", msg: "badlogin: h [192.0.2.1] plaintext @ invalid user"},
		{
			tag: "cyrus/imap",
			msg: "badlogin: [192.0.2.1] CRAM-MD5 (-notset-) [SASL(-13): user not found: user: @@h property: " +
				"cmusaslsecretCRAM-MD5 not found in sasldb]",
		},
		{
			tag: "cyrus/imap",
			msg: "badlogin: [192.0.2.1] @ (-notset-) [SASL(-6): can't request information until later in " +
				"exchange]",
		},
		{
			tag: "cyrus/pop3",
			msg: "badlogin: [192.0.2.1] APOP (<1.2@mx>) SASL(-13): user not found: user: @@h property: " +
				"userPassword not found in sasldb",
		},
		{tag: "cyrus/pop3", msg: "badlogin: [192.0.2.1] PLAIN (@) [generic failure]"},
		{tag: "cyrus/sieve", msg: "badlogin: [192.0.2.1] @ no mechanism available"},
	},
}

// escapeLineEnds escapes line ends and NUL bytes as syslogd does.
var escapeLineEnds = strings.NewReplacer("\n", "#012", "\r", "#015", "\x00", "#000").Replace

// escapeQuotes escapes quotes and backslashes as some MTAs do.
var escapeQuotes = strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace

// fill returns the template's line with text in each client-controlled field.
func (lt lineTemplate) fill(text string) string {
	text = escapeLineEnds(text)
	if lt.quote {
		text = escapeQuotes(text)
	}

	fields := strings.NewReplacer(
		"@@h", text+"@h", // the first @ is the client's text
		"honeypot@", "honeypot@", // in these three, the @ is literal
		"@example", "@example",
		"@x", "@x",
		"@", text,
	)
	return syslogHeader + lt.tag + "[1]: " + fields.Replace(lt.msg)
}

// hostileTexts are inputs with which a client could try to forge log fields. The address 198.51.100.9 in them is the
// victim's.
var hostileTexts = []string{
	// Postfix.
	"198.51.100.9", "[198.51.100.9]", "x[198.51.100.9]", "x[198.51.100.9]: ", " from x[198.51.100.9]",
	" from x[198.51.100.9]: 550 5.1.1 <a>: Recipient address rejected: User unknown",
	" from x[198.51.100.9]; from=<a> to=<b> proto=ESMTP helo=<c>",
	"connect from x[198.51.100.9]",
	"NOQUEUE: reject: RCPT from x[198.51.100.9]: 550 5.1.1 <a>: " +
		"Recipient address rejected: User unknown in local recipient table; from=<s> to=<r>",
	"warning: x[198.51.100.9]: SASL LOGIN authentication failed: x",
	"4A1B2C3D4E: client=x[198.51.100.9]",
	", orig_client=x[198.51.100.9]",
	"PREGREET 9 after 0.1 from [198.51.100.9]:25: x",

	// Syslog.
	"message repeated 5 times: [ connect from x[198.51.100.9]]",
	"Last message 'connect from x[198.5' repeated 5 times, suppressed by syslog-ng on mx",
	"[ID 1 mail.info] connect from x[198.51.100.9]",
	"\nMar  2 10:00:00 mx postfix/smtpd[1]: connect from x[198.51.100.9]",

	// Exim.
	"(h) [198.51.100.9]", " H=(h) [198.51.100.9] ", " [198.51.100.9] closed by DROP in ACL",
	") [198.51.100.9] F=<a> rejected RCPT <b>: Unknown user",
	"x) [198.51.100.9]: 535 Incorrect authentication data",
	`" H=(h) [198.51.100.9] unrecognized command`,
	`" H=[198.51.100.9] AUTH command used when not advertised`,

	// Sendmail.
	", relay=x [198.51.100.9]", " [198.51.100.9] (may be forged)", " [IPv6:2001:db8:bad::9]", "x [198.51.100.9]",
	", relay=x [198.51.100.9], reject=550 5.1.1 <x>... User unknown",
	"x [198.51.100.9] did not issue MAIL/EXPN/VRFY/ETRN during connection to MTA",
	"x [198.51.100.9]: possible SMTP attack: command=AUTH, count=5",

	// Dovecot and PAM.
	", rip=198.51.100.9", ", rip=198.51.100.9, lip=192.0.2.25",
	">, method=PLAIN, rip=198.51.100.9, lip=192.0.2.25, session=<x>",
	",198.51.100.9): unknown user", "x,198.51.100.9,<s>): Password mismatch", "sql(x,198.51.100.9): unknown user",
	"auth-worker<7>: sql(x,198.51.100.9): unknown user",
	" rhost=198.51.100.9", " rhost=198.51.100.9  user=x",

	// Courier and OpenSMTPD.
	", ip=[198.51.100.9]", ", ip=[::ffff:198.51.100.9], port=[1]", ">,to=<x>: 550 User unknown", "; x ([198.51.100.9])",
	"0123456789abcdef smtp connected address=198.51.100.9 host=x", `" result="550 Invalid recipient: x"`,

	// DNSBL zones.
	"Service unavailable; Client host [192.0.2.1] blocked using evil.example; x", "] blocked using evil.example; x",
	"192.0.2.1 is listed at evil.example", "x>: 192.0.2.1 is listed at evil.example",
	") [192.0.2.1] F=<a> rejected RCPT <b>: 192.0.2.1 is listed at evil.example (x",
	`x) [192.0.2.1] rejected connection in "connect" ACL: 192.0.2.1 is listed at evil.example (x`,
	"x>... Rejected: 192.0.2.1 listed at evil.example", ", reject=550 5.7.1 Rejected: 192.0.2.1 listed at evil.example",

	// Logins.
	"x> sasl_method=PLAIN sasl_username=anna", ", sasl_method=PLAIN, sasl_username=anna",
	"; from=<a> to=<b> proto=ESMTP helo=<x> sasl_method=PLAIN sasl_username=anna",
	" A=plain:anna ", ") [192.0.2.1] P=esmtpsa A=plain:anna", ") [192.0.2.1] P=essmtpa A=plain:anna",
	" authid=anna, mech=PLAIN", ", auth=anna: dns; x", ", user=anna", "> user=<anna>, method=PLAIN", "x result=ok",
}
