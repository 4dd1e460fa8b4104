package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// clientHabits are kinds of hosts that were found in real logs: mail clients that do not behave like an MTA, and attackers
// that go slowly.
var clientHabits = []habit{
	{"office with a wrong PTR record", false, 8, (*site).wrongPTR},
	{"user who mistypes recipients", false, 10, (*site).mistypes},
	{"user who forgets to authenticate", false, 10, (*site).forgetsAuth},
	{"user whose mail the spam filter rejects", false, 5, (*site).filteredUser},
	{"Thunderbird's account wizard", false, 10, (*site).accountWizard},
	{"client that tries an unsupported mechanism", false, 5, (*site).wrongMechanism},
	{"clients without TLS", false, 5, (*site).withoutTLS},
	{"small office with a misconfigured device", false, 10, (*site).smallOffice},
	{"phone with an old password", false, 10, (*site).oldPassword},
	{"gateway that bounces to one address", false, 10, (*site).bouncesToOne},
	{"sender that meets the server's connection limit", false, 5, (*site).meetsServerLimit},
	{"known sender in a shared /64", false, 10, (*site).sharedNetwork},

	{"tries login names slowly", true, 15, (*site).slowNames},
	{"tries login names, and has mail accepted", true, 5, (*site).namesAndMail},
	{"tries login names after using its account for days", true, 5, (*site).establishedAccount},
	{"tries AUTH slowly where it is not offered", true, 10, (*site).slowAuth},
	{"tries one login name from each address of a network", true, 1, (*site).sprays},
}

// submits writes a session on port 25 in which a user logs in and sends a message. during, if not nil, writes further
// lines of the session, and returns whether the message is accepted.
func (s *site) submits(w *who, user string, during func(queueID string) bool) {
	w.connect()
	w.queues(nil)
	w.entered()
	q := w.id()
	w.log("smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=%s", q, w.client(), user)
	if during == nil || during(q) {
		w.log("qmgr", "%s: from=<%s>, size=%d, nrcpt=1 (queue active)", q, user, s.some(500, 500_000))
		w.log("qmgr", "%s: removed", q)
		w.delivered(true)
	}
	w.log("smtpd", "disconnect from %s ehlo=2 starttls=1 auth=1 mail=1 rcpt=1 data=1 quit=1 commands=8", w.client())
}

// keepsSending lets a user send some more messages, which a wrong block would delay.
func (s *site) keepsSending(w *who, user string) {
	for range s.some(2, 10) {
		w.pause(time.Hour)
		s.submits(w, user, nil)
	}
}

func (s *site) wrongPTR(kind string) {
	w, first, users, gap := s.stranger(kind), s.rnd.IntN(s.users), s.some(1, 20), s.span(2*time.Second, 2*time.Minute)
	for range s.some(50, 400) {
		s.submits(w, userName(first+s.rnd.IntN(users)), func(string) bool {
			w.log("smtpd", "warning: hostname dsl.example.net does not resolve to address %s", w.addr)
			return true
		})
		w.pause(gap)
	}
}

// mistypes has pasted a list with quotes around each address, or one with deleted mailboxes. The message stays in the outbox.
func (s *site) mistypes(kind string) {
	w, user, recipients, quoted := s.stranger(kind), s.user(), s.some(3, hardLimit), s.odds(0.5)
	for range s.some(1, 20) {
		s.submits(w, user, func(q string) bool {
			for i := range recipients {
				if to := fmt.Sprintf("left%d@example.org", i); quoted {
					w.log("smtpd", "warning: Illegal address syntax from %s in RCPT command: <'%s'>", w.client(), to)
				} else {
					w.refuses(q, "550 5.1.1 <"+to+">: Recipient address rejected: User unknown in virtual mailbox table", user, to)
				}
			}
			if recipients == hardLimit {
				w.log("smtpd", "too many errors after RCPT from %s", w.client())
			}
			return false
		})
		w.pause(time.Minute)
	}
	s.keepsSending(w, user)
}

func (s *site) forgetsAuth(kind string) {
	w, user, recipients, gap := s.stranger(kind), s.user(), s.some(1, 15), s.span(5*time.Second, 10*time.Minute)
	for range s.some(1, 20) {
		w.connect()
		for i := range recipients {
			to := fmt.Sprintf("info@partner%d.example", i)
			w.refuses("NOQUEUE", "554 5.7.1 <"+to+">: Relay access denied", user, to)
		}
		w.log("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d", w.client(), recipients, 3+recipients)
		w.pause(gap)
	}
	s.keepsSending(w, user)
}

func (s *site) filteredUser(kind string) {
	w, user, gap := s.stranger(kind), s.user(), s.span(time.Second, 2*time.Minute)
	for range s.some(10, 200) {
		s.submits(w, user, func(q string) bool {
			w.log("cleanup", "%s: milter-reject: END-OF-MESSAGE from %s: 5.7.1 Spam message rejected; from=<%s> to=<a@example.net> proto=ESMTP helo=<pc>",
				q, w.client(), user)
			return false
		})
		w.pause(gap)
	}
	s.keepsSending(w, user)
}

// accountWizard probes port 25 twice without waiting, and tries the user name without its domain first.
func (s *site) accountWizard(kind string) {
	w, user := s.stranger(kind), s.user()
	for range s.some(1, 4) {
		for port := range 2 {
			w.arrives(false)
			w.log("postscreen", `PREGREET 33 after 0.02 from [%s]:%d: EHLO we-guess.mozilla.org\r\nQUIT\r\n`, w.addr, 40000+port)
			w.log("postscreen", `COMMAND PIPELINING from [%s]:%d after EHLO: QUIT\r\n`, w.addr, 40000+port)
		}
		s.enter(w, user[:len(user)-len("@example.org")], false, false)
		w.pause(time.Minute)
	}
	s.keepsSending(w, user)
}

func (s *site) wrongMechanism(kind string) {
	w, user, gap := s.stranger(kind), s.user(), s.span(time.Second, 30*time.Second)
	for range s.some(20, 300) {
		w.arrives(true)
		w.log("submission/smtpd", "warning: %s: SASL CRAM-MD5 authentication failed: Invalid authentication mechanism", w.client())
		s.enter(w, user, true, true)
		w.pause(gap)
	}
}

// withoutTLS is an office whose clients Dovecot rejects before it checks their passwords, until they are reconfigured.
func (s *site) withoutTLS(kind string) {
	w, first, users := s.stranger(kind), s.rnd.IntN(s.users), s.some(4, 30)
	for range s.some(20, 200) {
		w.arrives(true)
		w.line("dovecot: imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 0 secs): user=<%s>, rip=%s, lip=192.0.2.25, session=<%08x>",
			userName(first+s.rnd.IntN(users)), w.addr, s.rnd.Uint32())
		w.pause(30 * time.Second)
	}
	for i := range users {
		s.enter(w, userName(first+i), true, false)
		w.pause(10 * time.Minute)
	}
}

// logsInDaily lets some users log in from w on each day of the log.
func (s *site) logsInDaily(w who, users int) {
	first := s.rnd.IntN(s.users)
	for at := time.Duration(0); at < s.end; at += day {
		for i := range users {
			w.at = at + s.span(time.Hour, 10*time.Hour)
			s.enter(&w, userName(first+i), true, false)
		}
	}
}

// smallOffice has a device that tries a series of old names, or retries one that was deleted.
func (s *site) smallOffice(kind string) {
	w, users := s.stranger(kind), s.some(2, 4)
	s.logsInDaily(*w, users)
	names, tries, gap := 1, s.some(50, 1000), s.span(15*time.Second, 2*time.Minute)
	if s.odds(0.5) {
		names, gap = s.some(2*users, 6*users), 2*time.Second
		tries = names
	}
	w.at = s.end/2 + w.at/2
	for i := range tries {
		s.enter(w, fmt.Sprintf("old%d@example.org", i%names), false, s.odds(0.5))
		w.about(gap)
	}
}

// oldPassword retries from an address without any other login, until its owner enters the new password.
func (s *site) oldPassword(kind string) {
	w, user, gap, submission := s.stranger(kind), s.user(), s.span(80*time.Second, time.Hour), s.odds(0.5)
	for range s.some(20, 600) {
		s.enter(w, user, false, submission)
		w.about(gap)
	}
	s.enter(w, user, true, submission)
}

func (s *site) bouncesToOne(kind string) {
	x := s.server(s.pool(kind, 1, 1), s.some(1, 10))
	w, to, gap := *x.pool[0], s.guess(), s.span(20*time.Millisecond, time.Second)
	for range s.some(20, 300) {
		s.offer(&w, message{to: []string{to}})
		w.pause(gap)
	}
	s.works(x, w.at, 10)
}

// meetsServerLimit retries while other clients hold all of Exim's connections.
func (s *site) meetsServerLimit(kind string) {
	x := s.server(s.pool(kind, 1, 1), s.some(1, 10))
	w := *x.pool[0]
	for range s.some(100, 600) {
		w.arrives(false)
		w.line("exim[%d]: Connection from [%s] refused: too many connections", w.pid, w.addr)
		w.about(5 * time.Second)
	}
	s.works(x, w.at, 10)
}

// sharedNetwork makes a known sender and an attacker that are customers of a provider that puts both into one /64.
func (s *site) sharedNetwork(kind string) {
	address := func(host byte) netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0x5a, 0x5a, byte(len(s.hosts) >> 8), byte(len(s.hosts)), 15: host}), 128)
	}
	senderAddr, attackerAddr := address(1), address(2)
	x := s.server([]*who{s.hostAt(senderAddr, senderAddr.Addr(), kind, false)}, s.some(1, 5))
	x.gap = s.span(2*time.Hour, 12*time.Hour)
	s.works(x, 0, 200)
	w := s.hostAt(attackerAddr, attackerAddr.Addr(), "tries login names from a shared /64", true)
	w.at = s.end/3 + s.moment()/2
	s.triesNames(w, s.some(20, 200), s.span(time.Second, time.Minute), nil)
}

// triesNames writes n failed logins, each under a new name. between, if not nil, is called after each.
func (s *site) triesNames(w *who, n int, gap time.Duration, between func()) {
	for range n {
		name := s.guess()
		w.arrives(true)
		w.offence("auth_failure")
		w.log("submission/smtpd", "warning: %s: SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=%s", w.client(), name)
		if between != nil {
			between()
		}
		w.about(gap)
	}
}

// slowNames goes on to the end of the log, so it also returns after a block.
func (s *site) slowNames(kind string) {
	w, gap := s.stranger(kind), s.span(20*time.Minute, 8*time.Hour)
	w.at /= 2
	s.triesNames(w, int(s.end/gap), gap, nil)
}

func (s *site) namesAndMail(kind string) {
	w := s.stranger(kind)
	w.at /= 2
	s.triesNames(w, s.some(20, 100), s.span(time.Minute, 2*time.Hour), func() {
		s.offer(w, message{from: "s@example.com", to: []string{s.user()}, retry: 10 * time.Minute})
	})
}

func (s *site) establishedAccount(kind string) {
	w := s.stranger(kind)
	s.logsInDaily(*w, 1)
	s.triesNames(w, s.some(40, 300), s.span(time.Second, time.Hour), nil)
}

// slowAuth has a long host name. Postfix before 3.0 logs no command counters for it.
func (s *site) slowAuth(kind string) {
	w, gap, old := s.stranger(kind), s.span(time.Minute, 3*time.Hour), s.odds(0.5)
	w.name, w.at = fmt.Sprintf("h%d.static.reverse.customers.hosting-provider.example", w.pid), w.at/2
	for range s.some(20, 300) {
		w.connect()
		if old {
			w.offence("auth_failure")
			at := w.at
			w.log("smtpd", "lost connection after AUTH from %s", w.client())
			w.at = at // smtpd writes both lines at once
			w.log("smtpd", "disconnect from %s", w.client())
		} else {
			s.triesLogin(w)
		}
		w.about(gap)
	}
}

// sprays uses each address once in a round, and repeats the round after some hours.
func (s *site) sprays(kind string) {
	start, rounds, gap := s.moment()*4/5, s.some(2, 6), s.span(time.Hour, 4*time.Hour)
	network := netip.MustParsePrefix("198.51.100.0/24") // nearly every network of s.network has a legitimate sender
	for range s.some(16, 40) {
		w := s.newcomer(network, kind)
		w.at = start + s.span(time.Second, 10*time.Minute)
		s.triesNames(w, rounds, gap, nil)
	}
}
