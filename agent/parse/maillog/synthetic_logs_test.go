package maillog

import (
	"fmt"
	"time"
)

// The synthetic logs in this file derive addresses, names and IDs from the number of a step. Remainders such as i%97
// only make these values vary.

// An addFunc adds a line with the given syslog tag and formatted message to a synthetic log.
type addFunc func(tag, format string, args ...any)

// generateLog returns the first n lines that step adds when it is called for i = 0, 1, ... with a client's address.
// The clock advances by a second every stepsPerSecond calls. A line without a tag has the header of Exim's log files.
func generateLog(n, stepsPerSecond int, step func(i int, ip string, add addFunc)) (log [][]byte) {
	for i := 0; len(log) < n; i++ {
		at := syslogTime.Add(time.Duration(i/stepsPerSecond) * time.Second)
		add := func(tag, format string, args ...any) {
			header := at.Format(time.DateTime) + " "
			if tag != "" {
				header = at.Format(time.Stamp) + " mx1 " + tag + ": "
			}
			log = append(log, fmt.Appendf([]byte(header), format, args...))
		}
		step(i, fmt.Sprintf("198.18.%d.%d", i%97, i%251), add)
	}
	return log[:n]
}

// postfixLog returns n lines of a synthetic log of a busy MX, with deliveries, dictionary attacks, logins and lines of
// other programs.
func postfixLog(n int) [][]byte {
	const stepsPerSecond = 20
	return generateLog(n, stepsPerSecond, func(i int, ip string, addLine addFunc) {
		add := func(daemon, format string, args ...any) {
			addLine(fmt.Sprintf("postfix/%s[%d]", daemon, 1000+i/stepsPerSecond%50), format, args...)
		}
		id := fmt.Sprintf("4%09X", i)

		switch i % 4 {
		case 0: // a delivery
			client := fmt.Sprintf("mail%d.example.net[%s]", i%9, ip)
			add("smtpd", "connect from %s", client)
			add("smtpd", "%s: client=%s", id, client)
			add("cleanup", "%s: message-id=<%d.abcdef@mail%d.example.net>", id, i, i%9)
			add("qmgr", "%s: from=<user%d@example.net>, size=%d, nrcpt=1 (queue active)", id, i, 1000+i)
			add("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=1 data=1 quit=1 commands=5", client)
			add("lmtp", "%s: to=<user%d@example.org>, relay=mx1[private/lmtp], delay=0.3, delays=0.1/0/0/0.2, "+
				"dsn=2.0.0, status=sent (250 2.0.0 Saved)", id, i)
			add("qmgr", "%s: removed", id)

		case 1: // a dictionary attack
			add("smtpd", "connect from unknown[%s]", ip)
			for r := range 5 {
				add("smtpd", "NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <name%d@example.org>: "+
					"Recipient address rejected: User unknown in virtual mailbox table; "+
					"from=<spam@example.com> to=<name%d@example.org> proto=ESMTP helo=<[%s]>", ip, r, r, ip)
			}
			add("smtpd", "lost connection after RCPT from unknown[%s]", ip)

		case 2: // a failed login
			client := fmt.Sprintf("unknown[2001:db8:%x::%x]", i%999, i)
			add("submission/smtpd", "connect from %s", client)
			add("submission/smtpd", "warning: %s: SASL LOGIN authentication failed: UGFzc3dvcmQ6, "+
				"sasl_username=user%d@example.org", client, i)
			add("submission/smtpd", "disconnect from %s ehlo=1 auth=0/1 quit=1 commands=2/3", client)

		case 3: // a pregreet
			client := fmt.Sprintf("[%s]:%d", ip, 1024+i%60000)
			add("postscreen", "CONNECT from %s to [192.0.2.25]:25", client)
			add("dnsblog", "addr %s listed by domain bl.example.net as 127.0.0.4", ip)
			add("postscreen", `PREGREET 11 after 0.07 from %s: EHLO User\r\n`, client)
			add("postscreen", "DISCONNECT %s", client)
		}
	})
}

// eximLog is the Exim equivalent of postfixLog, with the mix of lines that is typical for Exim.
func eximLog(n int) [][]byte {
	return generateLog(n, 10, func(i int, ip string, addLine addFunc) {
		add := func(format string, args ...any) { addLine("", format, args...) }
		id := fmt.Sprintf("1rg%03d-%011d-%04d", i%1000, i, i%10000)

		switch i % 4 {
		case 0: // a delivery
			add("%s <= user%d@example.net H=mail%d.example.net [%s]:4711 P=esmtps "+
				"X=TLS1.3:TLS_AES_256_GCM_SHA384:256 CV=no S=%d id=%d@mail.example.net", id, i, i%9, ip, 1000+i, i)
			add("%s => user%d <user%d@example.org> R=local_user T=maildir_home", id, i, i)
			add("%s Completed", id)

		case 1: // a dictionary attack
			client := fmt.Sprintf("(host%d.example.com) [%s]:4711", i, ip)
			for r := range 5 {
				add("H=%s F=<spam@example.com> rejected RCPT <name%d@example.org>: Unrouteable address", client, r)
			}
			add("unexpected disconnection while reading SMTP command from %s D=1.2s", client)

		case 2: // a failed login
			client := fmt.Sprintf("[2001:db8:%x::%x]:4711", i%999, i)
			add("SMTP connection from %s (TCP/IP connection count = %d)", client, i%9)
			add("dovecot_login authenticator failed for (h) %s: "+
				"535 Incorrect authentication data (set_id=user%d@example.org)", client, i)
			add("no MAIL in SMTP connection from (h) %s D=2s C=EHLO,AUTH,QUIT", client)

		case 3: // a rejected HELO name, and outgoing mail
			add("no host name found for IP address %s", ip)
			add("H=(x) [%s]:4711 rejected EHLO or HELO x: bad helo", ip)
			add("%s => user%d@example.com R=dnslookup T=remote_smtp H=mx.example.com [203.0.113.5] "+
				`X=TLS1.3:x:256 CV=yes C="250 OK"`, id, i)
		}
	})
}

func dovecotLog(n int) [][]byte {
	return generateLog(n, 10, func(i int, ip string, add addFunc) {
		switch i % 4 {
		case 0:
			add("dovecot", "imap-login: Login: user=<user%d@example.org>, method=PLAIN, rip=%s, "+
				"lip=192.0.2.25, mpid=%d, TLS, session=<abcdEFGH+/%d>", i, ip, i, i)
			add("dovecot", "imap(user%d@example.org)<%d><abcdEFGH+/%d>: Disconnected: "+
				"Logged out in=120 out=4567 deleted=0 expunged=0", i, i, i)
		case 1:
			for r := range 3 {
				add("dovecot", "auth: passwd-file(user%d@example.org,%s,<abcdEFGH+/%d>): Password mismatch", r, ip, i)
			}
			add("dovecot", "imap-login: Disconnected (auth failed, 3 attempts in 9 secs): "+
				"user=<user2@example.org>, method=PLAIN, rip=%s, lip=192.0.2.25, TLS, "+
				"session=<abcdEFGH+/%d>", ip, i)
		case 2:
			add("dovecot", "lmtp(user%d@example.org)<%d><abcd>: sieve: msgid=<%d@example.net>: "+
				"stored mail into mailbox 'INBOX'", i, i, i)
			add("dovecot", "pop3-login: Disconnected (no auth attempts in 0 secs): user=<>, rip=%s, "+
				"lip=192.0.2.25, TLS handshaking, session=<abcd>", ip)
		case 3:
			add("dovecot", "auth-worker(77): conn unix:auth-worker (pid=1,uid=97): auth-worker<%d>: "+
				"sql(user%d@example.org,%s): unknown user", i, i, ip)
		}
	})
}

func opensmtpdLog(n int) [][]byte {
	return generateLog(n, 10, func(i int, ip string, add addFunc) {
		add("smtpd[77]", "%016x smtp connected address=%s host=mail%d.example.net", i, ip, i%9)
		switch i % 3 {
		case 0:
			add("smtpd[77]", "%016x smtp tls ciphers=TLSv1.3:AEAD-AES256-GCM-SHA384:256", i)
			add("smtpd[77]", "%016x smtp message msgid=%08x size=%d nrcpt=1 proto=ESMTP", i, i, i)
			add("smtpd[77]", "%016x smtp envelope evpid=%016x from=<user%d@example.net> to=<user@example.org>", i, i, i)
		case 1:
			for r := range 5 {
				add("smtpd[77]", "%016x smtp failed-command command=\"RCPT TO:<name%d@example.org>\" result=\"550 "+
					"Invalid recipient: <name%d@example.org>\"", i, r, r)
			}
		case 2:
			add("smtpd[77]", "%016x smtp authentication user=user%d@example.org result=permfail", i, i)
			add("smtpd[77]", "%016x smtp failed-command command=\"AUTH PLAIN (...)\" result=\"535 "+
				"Authentication failed\"", i)
		}
		add("smtpd[77]", "%016x smtp disconnected reason=quit", i)
	})
}
