package score

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// TestAttackScenariosAreBlocked checks that each attacker is blocked with the right cause and on the right ports.
func TestAttackScenariosAreBlocked(t *testing.T) {
	for _, c := range []struct {
		name  string
		cause block.Cause
		run   func(x *server)
	}{
		{"fifty recipients in a minute", block.Dictionary, func(x *server) { x.emit(maillog.UnknownRecipient, 50, time.Second) }},
		{"twenty recipients in an hour", block.Dictionary, func(x *server) { x.emit(maillog.UnknownRecipient, 20, 3*time.Minute) }},
		{"a recipient every ten minutes for two days", block.Dictionary, func(x *server) { x.emit(maillog.UnknownRecipient, 288, 10*time.Minute) }},
		{"... and a message to the same recipient every three hours", block.Dictionary, func(x *server) {
			x.repeat(16, 0, func(int) {
				x.deliver(src, 1)
				x.emit(maillog.UnknownRecipient, 18, 10*time.Minute)
			})
		}},
		{"the first recipient is valid", block.Dictionary, func(x *server) {
			x.deliver(src, 1)
			x.emit(maillog.UnknownRecipient, 30, time.Second)
		}},
		{"every other recipient is the same valid one", block.Dictionary, func(x *server) {
			x.repeat(60, time.Second, func(int) {
				x.emit(maillog.UnknownRecipient, 1, time.Second)
				x.deliver(src, 1)
			})
		}},
		{"... and valid recipients are not logged", block.Dictionary, func(x *server) {
			x.repeat(250, time.Second, func(int) {
				x.emit(maillog.UnknownRecipient, 1, time.Second)
				x.observe(maillog.Event{Kind: maillog.Delivered})
			})
		}},
		{"one line that represents thirty events", block.Dictionary, func(x *server) {
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Count: 30})
		}},
		{"a valid recipient before a dictionary attack, with a null sender", block.Dictionary, func(x *server) {
			x.repeat(40, 5*time.Second, func(i int) {
				x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true, AfterAcceptedRecipient: true})
			})
		}},
		{"null sender, ten recipients a second", block.Dictionary, func(x *server) {
			x.repeat(40, 100*time.Millisecond, func(i int) {
				x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
			})
		}},
		{"one recipient every two seconds", block.Dictionary, func(x *server) { x.repeat(40, 2*time.Second, func(int) { x.tryRecipient(1) }) }},
		{"a mistake every five seconds, although its mail was accepted", block.ProtocolAbuse, func(x *server) {
			x.repeat(12, time.Hour, func(int) { x.deliver(src, 1) })
			x.repeat(100, 5*time.Second, func(int) { x.observe(maillog.Event{Kind: maillog.ProtocolError}) })
		}},
		{"one password every fifty seconds", block.AuthBrute, func(x *server) { x.repeat(600, 50*time.Second, func(int) { x.login(1, false) }) }},
		{"a list a quarter of which is valid, and no filter", block.Dictionary, func(x *server) {
			x.repeat(100, 10*time.Second, func(i int) {
				x.emit(maillog.UnknownRecipient, 3, time.Second)
				x.deliver(src, i+1)
			})
		}},
		{"a spamtrap", block.Trap, func(x *server) { x.emit(maillog.Trap, 1, 0) }},
		{"a spamtrap, after twenty messages to the same recipient", block.Trap, func(x *server) {
			x.repeat(20, time.Minute, func(int) { x.deliver(src, 1) })
			x.emit(maillog.Trap, 1, 0)
		}},

		{"a compromised sender: a week of mail to ten recipients, then two hundred unknown ones", block.Dictionary, func(x *server) {
			x.repeat(50, 3*time.Hour, func(i int) { x.deliver(src, i%10+1) })
			x.addBackgroundMail(300)
			x.emit(maillog.UnknownRecipient, 200, time.Second)
		}},

		{"relay attempts to ten domains in ten minutes", block.RelayProbe, func(x *server) { x.emit(maillog.RelayDenied, 10, time.Minute) }},
		{"relay attempts to one domain every second", block.RelayProbe, func(x *server) { x.repeat(400, time.Second, func(i int) { x.tryRelay(1, i) }) }},
		{"pregreet", block.ProtocolAbuse, func(x *server) { x.emit(maillog.Pregreet, 3, time.Minute) }},
		{"a web scanner", block.ProtocolAbuse, func(x *server) { x.emit(maillog.ProtocolError, 12, time.Second) }},
		{"repeatedly disconnected for too many errors", block.ProtocolAbuse, func(x *server) { x.emit(maillog.TooManyErrors, 6, time.Minute) }},
		{"spam and nothing else", block.ProtocolAbuse, func(x *server) { x.emit(maillog.SpamReject, 20, time.Minute) }},
		{"over the limit for minutes", block.Flood, func(x *server) { x.emit(maillog.RateLimit, 500, time.Second) }},
		{"senders whose domains do not exist", block.ProtocolAbuse, func(x *server) { x.emit(maillog.SenderReject, 200, time.Second) }},

		{"login names from a list", block.AuthBrute, func(x *server) { x.emit(maillog.AuthFailure, 12, 20*time.Second) }},
		{"... after a login", block.AuthBrute, func(x *server) {
			x.login(1, true)
			x.emit(maillog.AuthFailure, 12, 5*time.Second)
		}},
		{"one login name, a password every half minute", block.AuthBrute, func(x *server) { x.repeat(120, 30*time.Second, func(int) { x.login(1, false) }) }},
		{"a password every two seconds, no names in the log", block.AuthBrute, func(x *server) { x.repeat(40, 2*time.Second, func(int) { x.login(0, false) }) }},
		{"a password every forty seconds, no names in the log", block.AuthBrute, func(x *server) { x.repeat(80, 40*time.Second, func(int) { x.login(0, false) }) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			x.addBackgroundMail(300)
			c.run(x)
			if len(x.blocks) != 1 {
				t.Fatalf("%d blocks: %s", len(x.blocks), x.explain())
			}
			v := x.blocks[0]
			scope := block.ScopeMX
			if c.cause == block.AuthBrute {
				scope = block.ScopeAll
			}
			if v.Cause != c.cause || v.Scope != scope || v.Prefix.Addr() != src || !v.Prefix.IsSingleIP() || v.PriorBlocks != 0 || v.Until.Sub(v.Since).Round(time.Second) != 72*time.Hour {
				t.Errorf("got %+v", v)
			}
		})
	}
}

// TestLegitimateScenariosAreNotBlocked checks that noisy but legitimate hosts get no verdict, even without exemptions.
func TestLegitimateScenariosAreNotBlocked(t *testing.T) {
	for _, c := range []struct {
		name string
		run  func(x *server)
	}{
		{"backscatter from a known sender", func(x *server) {
			x.repeat(12, time.Hour, func(i int) { x.deliver(src, i+1) })
			x.repeat(200, 100*time.Millisecond, func(i int) {
				x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1e4), AutomatedSender: true})
			})
		}},
		{"a known device makes the same mistake every five minutes, for two days", func(x *server) {
			x.repeat(12, time.Hour, func(int) { x.deliver(src, 1) })
			x.repeat(576, 5*time.Minute, func(int) { x.observe(maillog.Event{Kind: maillog.ProtocolError}) })
		}},
		{"a known monitor sends a hundred alerts to a deleted mailbox", func(x *server) {
			x.repeat(12, time.Hour, func(int) { x.deliver(src, 1) })
			x.repeat(100, 2*time.Second, func(int) { x.tryRecipient(2) })
		}},
		{"five unknown recipients among thirty good ones", func(x *server) {
			x.repeat(30, time.Second, func(i int) {
				if i%6 == 0 {
					x.emit(maillog.UnknownRecipient, 1, time.Second)
				}
				x.deliver(src, i+1)
			})
		}},
		{"a mailing list: 500 dead addresses at the end of 20,000 messages", func(x *server) {
			x.repeat(20000, 100*time.Millisecond, func(i int) { x.deliver(src, i%300+1) })
			x.emit(maillog.UnknownRecipient, 500, 100*time.Millisecond)
			x.emit(maillog.TooManyErrors, 25, time.Second)
		}},
		{"a newsletter: two dead addresses in five, a week after the last one", func(x *server) {
			x.repeat(5000, time.Second, func(i int) { x.deliver(src, i+1) })
			x.wait(5 * 24 * time.Hour)
			x.repeat(5000, time.Second, func(i int) {
				if i%5 < 2 {
					x.emit(maillog.UnknownRecipient, 1, 0)
				} else {
					x.deliver(src, i+1)
				}
				if i%50 == 49 {
					x.emit(maillog.TooManyErrors, 1, 0)
				}
			})
		}},
		{"a mailing list: four spamtraps in a day", func(x *server) {
			x.repeat(1000, time.Second, func(i int) { x.deliver(src, i+1) })
			x.emit(maillog.Trap, 4, 6*time.Hour)
		}},
		{"two messages to forty recipients, fifteen of them deleted", func(x *server) {
			for range 2 {
				for i := range 15 {
					x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(100 + i), AfterAcceptedRecipient: true})
				}
				x.observe(maillog.Event{Kind: maillog.Delivered})
				x.wait(time.Second)
				for i := range 25 {
					x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(200 + i), OrigRecipient: addressAt(ownDomain, 200+i)})
				}
			}
		}},
		{"a program writes to a deleted mailbox every five minutes", func(x *server) { x.repeat(288, 5*time.Minute, func(int) { x.tryRecipient(1) }) }},
		{"... to eight of them every minute", func(x *server) { x.repeat(1440, time.Minute, func(i int) { x.tryRecipient(i%8 + 1) }) }},
		{"nine unknown recipients a day for a month", func(x *server) {
			x.repeat(30, 24*time.Hour, func(int) { x.emit(maillog.UnknownRecipient, 9, time.Second) })
		}},
		{"an unknown recipient every half hour for three days", func(x *server) { x.emit(maillog.UnknownRecipient, 144, 30*time.Minute) }},
		{"a new shop: one recipient in five is mistyped", func(x *server) {
			x.repeat(300, 20*time.Minute, func(i int) {
				if i%5 == 0 {
					x.emit(maillog.UnknownRecipient, 1, 0)
				} else {
					x.deliver(src, i+1)
				}
			})
		}},
		{"a daily correspondent sends to a list with fourteen deleted mailboxes", func(x *server) {
			x.repeat(30, 24*time.Hour, func(int) { x.deliver(src, 1) })
			x.emit(maillog.UnknownRecipient, 12, time.Second)
		}},
		{"a backup server reports to nine deleted names every hour", func(x *server) { x.repeat(9*240, 400*time.Second, func(i int) { x.tryRecipient(i%9 + 1) }) }},
		{"a queue flush after a local outage: over the rate limit, one recipient in sixty unknown", func(x *server) {
			x.repeat(600, 200*time.Millisecond, func(i int) {
				x.emit(maillog.RateLimit, 1, 0)
				if i%60 == 59 {
					x.emit(maillog.UnknownRecipient, 1, 0)
				} else {
					x.deliver(src, i%50+1)
				}
			})
		}},
		{"sender verification callouts, two every four minutes", func(x *server) {
			x.repeat(600, 2*time.Minute, func(i int) {
				x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
			})
		}},

		{"mail for a former customer's domain", func(x *server) {
			x.repeat(50, time.Minute, func(int) { x.deliver(src, 1) })
			x.repeat(20, time.Minute, func(i int) { x.tryRelay(1, i) })
		}},
		{"a monitor tests every five minutes that we do not relay", func(x *server) { x.repeat(288, 5*time.Minute, func(i int) { x.tryRelay(i%2+1, 1) }) }},
		{"a monitor connects every ten seconds", func(x *server) {
			x.repeat(8640, 10*time.Second, func(int) { x.emit(maillog.Connect, 1, 0); x.emit(maillog.Disconnect, 1, 0) })
		}},
		{"obeys greylisting", func(x *server) {
			x.repeat(200, time.Minute, func(int) { x.emit(maillog.Greylisted, 2, 5*time.Minute); x.deliver(src, 1) })
		}},
		{"its TLS does not work, and connections are lost", func(x *server) { x.emit(maillog.LostConnection, 5000, time.Second) }},
		{"has no PTR record", func(x *server) {
			x.repeat(1000, time.Second, func(int) { x.emit(maillog.NoRDNS, 1, time.Second); x.deliver(src, 1) })
		}},
		{"HELO name rejected every five minutes", func(x *server) { x.emit(maillog.HeloReject, 288, 5*time.Minute) }},
		{"the domain of its sender has no DNS for a while", func(x *server) {
			x.repeat(400, time.Second, func(int) { x.observe(maillog.Event{Kind: maillog.SenderReject, Temporary: true}) })
		}},
		{"opens a hundred connections at once", func(x *server) { x.emit(maillog.RateLimit, 100, 0) }},
		{"breaks the protocol in each message", func(x *server) {
			x.repeat(1000, time.Second, func(int) { x.emit(maillog.ProtocolError, 1, time.Second); x.deliver(src, 1) })
		}},
		{"a forwarder: a fifth is spam", func(x *server) {
			x.repeat(400, time.Minute, func(int) { x.repeat(4, 0, func(int) { x.deliver(src, 1) }); x.emit(maillog.SpamReject, 1, 0) })
		}},
		{"a forwarder to one mailbox: a third is spam, a tenth has no sender, and an alias is gone", func(x *server) {
			x.repeat(3000, 5*time.Minute, func(i int) {
				switch {
				case i%3 == 0:
					x.emit(maillog.SpamReject, 1, 0)
				case i%10 == 1:
					x.emit(maillog.SenderReject, 1, 0)
				case i%50 == 49:
					x.tryRecipient(1)
				default:
					x.deliver(src, 1)
				}
			})
		}},
		{"a faulty DNSBL lists every client", func(x *server) { x.emit(maillog.DNSBLReject, 1000, time.Second) }},
		{"a local lookup fails", func(x *server) { x.emit(maillog.Other, 1000, time.Second) }},

		{"a saved password is wrong every few minutes", func(x *server) { x.repeat(576, 150*time.Second, func(int) { x.login(1, false) }) }},
		{"... every minute at four connections", func(x *server) {
			x.repeat(1440, time.Minute, func(int) { x.repeat(4, 0, func(int) { x.login(1, false) }) })
		}},
		{"... every minute, with no username in the log", func(x *server) { x.repeat(1440, time.Minute, func(int) { x.login(0, false) }) }},
		{"... those of a family, every half hour", func(x *server) { x.repeat(150, 30*time.Minute, func(i int) { x.login(i%4+1, false) }) }},
		{"a new phone: five wrong usernames, then the right one", func(x *server) {
			x.repeat(5, 10*time.Second, func(i int) { x.login(i+1, false) })
			x.login(9, true)
		}},
		{"an old client looks for new mail every minute, without TLS", func(x *server) {
			x.repeat(1440, time.Minute, func(int) {
				x.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(1), Submission: true, PasswordUnchecked: true})
			})
		}},
		{"an office on the day when all passwords expire", func(x *server) {
			x.repeat(20, time.Minute, func(i int) { x.login(i+1, true) })
			x.wait(20 * time.Hour)
			x.repeat(600, 30*time.Second, func(i int) { x.login(i%20+1, false) })
		}},
		{"thirty users mistype their passwords once", func(x *server) {
			x.repeat(30, 10*time.Second, func(i int) { x.login(i+1, false); x.wait(10 * time.Second); x.login(i+1, true) })
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			x.addBackgroundMail(300)
			c.run(x)
			if len(x.blocks)+len(x.exempted) > 0 {
				t.Errorf("blocked: %s", x.explain())
			}
		})
	}
}

// TestNewsletterIsNotBlockedWhenRecipientsAreNotLogged checks that a newsletter with many stale addresses is not
// blocked if the log never names the delivered recipients.
func TestNewsletterIsNotBlockedWhenRecipientsAreNotLogged(t *testing.T) {
	x := newServer()
	x.repeat(300, time.Second, func(int) { x.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(77)}) })
	x.wait(3 * time.Hour)
	x.repeat(500, time.Second, func(i int) {
		if i%5 < 2 {
			x.emit(maillog.UnknownRecipient, 1, 0)
		} else {
			x.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(77)})
		}
	})
	if len(x.blocks)+len(x.exempted) > 0 {
		t.Errorf("blocked: %s", x.explain())
	}
}

// TestUnknownNewsletterIsRarelyBlocked simulates a new sender whose list has two stale addresses in five, in random
// order. A slow content filter delays the log lines that name the valid recipients.
func TestUnknownNewsletterIsRarelyBlocked(t *testing.T) {
	const runs = 100
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 5))
	for _, late := range []int{0, 10, 50} { // delay of the recipient's log line, in messages
		blocked := 0
		for i := range runs {
			x := newServer()
			x.addBackgroundMail(300)
			x.nextName = 1e6 * (i + 1)
			var reached []int // indexes of messages whose recipient is not yet logged
			x.repeat(500, time.Second, func(i int) {
				if rnd.IntN(5) < 2 {
					x.emit(maillog.UnknownRecipient, 1, 0)
				} else {
					x.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(77)})
					reached = append(reached, i)
				}
				for len(reached) > 0 && reached[0]+late <= i {
					x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(5000 + reached[0]), OrigRecipient: addressAt(ownDomain, 5000+reached[0])})
					reached = reached[1:]
				}
			})
			if len(x.blocks)+len(x.exempted) > 0 {
				blocked++
			}
		}
		t.Logf("recipients logged %d messages later: %d of %d blocked", late, blocked, runs)
		if blocked > runs/50 {
			t.Error("too many runs ended in a block")
		}
	}
}
