package score

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// TestAttackers: each of these must be blocked, for the right reason and on the right ports.
func TestAttackers(t *testing.T) {
	for _, c := range []struct {
		name  string
		cause block.Cause
		tell  func(x *server)
	}{
		{"fifty recipients in a minute", block.Dictionary, func(x *server) { x.do(maillog.UnknownRecipient, 50, time.Second) }},
		{"twenty recipients in an hour", block.Dictionary, func(x *server) { x.do(maillog.UnknownRecipient, 20, 3*time.Minute) }},
		{"a recipient every ten minutes for two days", block.Dictionary, func(x *server) { x.do(maillog.UnknownRecipient, 288, 10*time.Minute) }},
		{"... and a message to the same reader every three hours", block.Dictionary, func(x *server) {
			x.each(16, 0, func(int) {
				x.mail(src, 1)
				x.do(maillog.UnknownRecipient, 18, 10*time.Minute)
			})
		}},
		{"the first recipient is good", block.Dictionary, func(x *server) {
			x.mail(src, 1)
			x.do(maillog.UnknownRecipient, 30, time.Second)
		}},
		{"one recipient in two is good, the same each time", block.Dictionary, func(x *server) {
			x.each(60, time.Second, func(int) {
				x.do(maillog.UnknownRecipient, 1, time.Second)
				x.mail(src, 1)
			})
		}},
		{"... and the log does not say who got mail", block.Dictionary, func(x *server) {
			x.each(250, time.Second, func(int) {
				x.do(maillog.UnknownRecipient, 1, time.Second)
				x.see(maillog.Event{Kind: maillog.Delivered})
			})
		}},
		{"one line that stands for thirty", block.Dictionary, func(x *server) {
			x.see(maillog.Event{Kind: maillog.UnknownRecipient, Count: 30})
		}},
		{"a good recipient in front of the guesses, and no sender", block.Dictionary, func(x *server) {
			x.each(40, 5*time.Second, func(i int) {
				x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(i + 1), Automatic: true, Midway: true})
			})
		}},
		{"no sender, ten recipients a second", block.Dictionary, func(x *server) {
			x.each(40, 100*time.Millisecond, func(i int) {
				x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(i + 1), Automatic: true})
			})
		}},
		{"one recipient every two seconds", block.Dictionary, func(x *server) { x.each(40, 2*time.Second, func(int) { x.guess(1) }) }},
		{"a mistake every five seconds, although its mail was accepted", block.ProtocolAbuse, func(x *server) {
			x.each(12, time.Hour, func(int) { x.mail(src, 1) })
			x.each(100, 5*time.Second, func(int) { x.see(maillog.Event{Kind: maillog.ProtocolError}) })
		}},
		{"one password every fifty seconds", block.AuthBrute, func(x *server) { x.each(600, 50*time.Second, func(int) { x.login(1, false) }) }},
		{"a list a quarter of which is valid, and no filter", block.Dictionary, func(x *server) {
			x.each(100, 10*time.Second, func(i int) {
				x.do(maillog.UnknownRecipient, 3, time.Second)
				x.mail(src, i+1)
			})
		}},
		{"a trap", block.Trap, func(x *server) { x.do(maillog.Trap, 1, 0) }},
		{"a trap, after twenty messages to the same reader", block.Trap, func(x *server) {
			x.each(20, time.Minute, func(int) { x.mail(src, 1) })
			x.do(maillog.Trap, 1, 0)
		}},

		{"a hacked customer: a week of mail to ten readers, then two hundred recipients", block.Dictionary, func(x *server) {
			x.each(50, 3*time.Hour, func(i int) { x.mail(src, i%10+1) })
			x.others(300)
			x.do(maillog.UnknownRecipient, 200, time.Second)
		}},

		{"relay attempts to ten domains in ten minutes", block.RelayProbe, func(x *server) { x.do(maillog.RelayDenied, 10, time.Minute) }},
		{"relay attempts to one domain every second", block.RelayProbe, func(x *server) { x.each(400, time.Second, func(i int) { x.relays(1, i) }) }},
		{"talks first", block.ProtocolAbuse, func(x *server) { x.do(maillog.Pregreet, 3, time.Minute) }},
		{"a web scanner", block.ProtocolAbuse, func(x *server) { x.do(maillog.ProtocolError, 12, time.Second) }},
		{"thrown out again and again", block.ProtocolAbuse, func(x *server) { x.do(maillog.TooManyErrors, 6, time.Minute) }},
		{"spam and nothing else", block.ProtocolAbuse, func(x *server) { x.do(maillog.SpamReject, 20, time.Minute) }},
		{"over the limit for minutes", block.Flood, func(x *server) { x.do(maillog.RateLimit, 500, time.Second) }},
		{"senders whose domains do not exist", block.ProtocolAbuse, func(x *server) { x.do(maillog.SenderReject, 200, time.Second) }},

		{"login names from a list", block.AuthBrute, func(x *server) { x.do(maillog.AuthFailure, 12, 20*time.Second) }},
		{"... after a login", block.AuthBrute, func(x *server) {
			x.login(1, true)
			x.do(maillog.AuthFailure, 12, 5*time.Second)
		}},
		{"one login name, a password every half minute", block.AuthBrute, func(x *server) { x.each(120, 30*time.Second, func(int) { x.login(1, false) }) }},
		{"a password every two seconds, no names in the log", block.AuthBrute, func(x *server) { x.each(40, 2*time.Second, func(int) { x.login(0, false) }) }},
		{"a password every forty seconds, no names in the log", block.AuthBrute, func(x *server) { x.each(80, 40*time.Second, func(int) { x.login(0, false) }) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			x.others(300)
			c.tell(x)
			if len(x.blocks) != 1 {
				t.Fatalf("%d blocks: %s", len(x.blocks), x.account())
			}
			v, scope := x.blocks[0], block.ScopeMX
			if c.cause == block.AuthBrute {
				scope = block.ScopeAll
			}
			if v.Cause != c.cause || v.Scope != scope || v.Prefix.Addr() != src || !v.Prefix.IsSingleIP() || v.Repeat != 0 || v.Until.Sub(v.Since).Round(time.Second) != 72*time.Hour {
				t.Errorf("got %+v", v)
			}
		})
	}
}

// TestHonest: these hosts are noisy, but the score alone must not want to block one of them.
func TestHonest(t *testing.T) {
	for _, c := range []struct {
		name string
		tell func(x *server)
	}{
		{"a known mail server returns a flood of forged mail", func(x *server) {
			x.each(12, time.Hour, func(i int) { x.mail(src, i+1) })
			x.each(200, 100*time.Millisecond, func(i int) {
				x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(i + 1e4), Automatic: true})
			})
		}},
		{"a known device makes the same mistake every five minutes, for two days", func(x *server) {
			x.each(12, time.Hour, func(int) { x.mail(src, 1) })
			x.each(576, 5*time.Minute, func(int) { x.see(maillog.Event{Kind: maillog.ProtocolError}) })
		}},
		{"a known monitor tells somebody who has left of a hundred alarms", func(x *server) {
			x.each(12, time.Hour, func(int) { x.mail(src, 1) })
			x.each(100, 2*time.Second, func(int) { x.guess(2) })
		}},
		{"five unknown recipients among thirty good ones", func(x *server) {
			x.each(30, time.Second, func(i int) {
				if i%6 == 0 {
					x.do(maillog.UnknownRecipient, 1, time.Second)
				}
				x.mail(src, i+1)
			})
		}},
		{"a mailing list: 500 dead addresses at the end of 20,000 messages", func(x *server) {
			x.each(20000, 100*time.Millisecond, func(i int) { x.mail(src, i%300+1) })
			x.do(maillog.UnknownRecipient, 500, 100*time.Millisecond)
			x.do(maillog.TooManyErrors, 25, time.Second)
		}},
		{"a newsletter: two dead addresses in five, a week after the last one", func(x *server) {
			x.each(5000, time.Second, func(i int) { x.mail(src, i+1) })
			x.wait(5 * 24 * time.Hour)
			x.each(5000, time.Second, func(i int) {
				if i%5 < 2 {
					x.do(maillog.UnknownRecipient, 1, 0)
				} else {
					x.mail(src, i+1)
				}
				if i%50 == 49 {
					x.do(maillog.TooManyErrors, 1, 0)
				}
			})
		}},
		{"a mailing list: four traps in a day", func(x *server) {
			x.each(1000, time.Second, func(i int) { x.mail(src, i+1) })
			x.do(maillog.Trap, 4, 6*time.Hour)
		}},
		{"a message to forty of whom fifteen have left, twice", func(x *server) {
			for range 2 {
				for i := range 15 {
					x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(100 + i), Midway: true})
				}
				x.see(maillog.Event{Kind: maillog.Delivered})
				x.wait(time.Second)
				for i := range 25 {
					x.see(maillog.Event{Kind: maillog.Recipient, User: name(200 + i), Asked: at(ownDomain, 200+i)})
				}
			}
		}},
		{"a program writes to a deleted mailbox every five minutes", func(x *server) { x.each(288, 5*time.Minute, func(int) { x.guess(1) }) }},
		{"... to eight of them every minute", func(x *server) { x.each(1440, time.Minute, func(i int) { x.guess(i%8 + 1) }) }},
		{"nine unknown recipients a day for a month", func(x *server) {
			x.each(30, 24*time.Hour, func(int) { x.do(maillog.UnknownRecipient, 9, time.Second) })
		}},
		{"an unknown recipient every half hour for three days", func(x *server) { x.do(maillog.UnknownRecipient, 144, 30*time.Minute) }},
		{"a shop that nobody knows yet: one customer in five mistypes his address", func(x *server) {
			x.each(300, 20*time.Minute, func(i int) {
				if i%5 == 0 {
					x.do(maillog.UnknownRecipient, 1, 0)
				} else {
					x.mail(src, i+1)
				}
			})
		}},
		{"a partner who writes to one of us each day, and then to a list of which fourteen have left", func(x *server) {
			x.each(30, 24*time.Hour, func(int) { x.mail(src, 1) })
			x.do(maillog.UnknownRecipient, 12, time.Second)
		}},
		{"a backup server reports to nine deleted names every hour", func(x *server) { x.each(9*240, 400*time.Second, func(i int) { x.guess(i%9 + 1) }) }},
		{"a queue after an outage of ours: all at once, over the limit, and one in sixty is dead", func(x *server) {
			x.each(600, 200*time.Millisecond, func(i int) {
				if x.do(maillog.RateLimit, 1, 0); i%60 == 59 {
					x.do(maillog.UnknownRecipient, 1, 0)
				} else {
					x.mail(src, i%50+1)
				}
			})
		}},
		{"asks whether forged senders exist, two every four minutes", func(x *server) {
			x.each(600, 2*time.Minute, func(i int) {
				x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(i + 1), Automatic: true})
			})
		}},

		{"a customer who has left: his old senders", func(x *server) {
			x.each(50, time.Minute, func(int) { x.mail(src, 1) })
			x.each(20, time.Minute, func(i int) { x.relays(1, i) })
		}},
		{"a monitor tests every five minutes that we do not relay", func(x *server) { x.each(288, 5*time.Minute, func(i int) { x.relays(i%2+1, 1) }) }},
		{"a monitor connects every ten seconds", func(x *server) {
			x.each(8640, 10*time.Second, func(int) { x.do(maillog.Connect, 1, 0); x.do(maillog.Disconnect, 1, 0) })
		}},
		{"obeys greylisting", func(x *server) {
			x.each(200, time.Minute, func(int) { x.do(maillog.Greylisted, 2, 5*time.Minute); x.mail(src, 1) })
		}},
		{"its TLS does not work, and connections are lost", func(x *server) { x.do(maillog.LostConnection, 5000, time.Second) }},
		{"has no reverse name", func(x *server) {
			x.each(1000, time.Second, func(int) { x.do(maillog.NoRDNS, 1, time.Second); x.mail(src, 1) })
		}},
		{"is refused for its greeting every five minutes", func(x *server) { x.do(maillog.HeloReject, 288, 5*time.Minute) }},
		{"the domain of its sender has no DNS for a while", func(x *server) {
			x.each(400, time.Second, func(int) { x.see(maillog.Event{Kind: maillog.SenderReject, Temporary: true}) })
		}},
		{"opens a hundred connections at once", func(x *server) { x.do(maillog.RateLimit, 100, 0) }},
		{"breaks the protocol in each message", func(x *server) {
			x.each(1000, time.Second, func(int) { x.do(maillog.ProtocolError, 1, time.Second); x.mail(src, 1) })
		}},
		{"a forwarder: a fifth is spam", func(x *server) {
			x.each(400, time.Minute, func(int) { x.each(4, 0, func(int) { x.mail(src, 1) }); x.do(maillog.SpamReject, 1, 0) })
		}},
		{"a forwarder to one mailbox: a third is spam, a tenth has no sender, and an alias is gone", func(x *server) {
			x.each(3000, 5*time.Minute, func(i int) {
				switch {
				case i%3 == 0:
					x.do(maillog.SpamReject, 1, 0)
				case i%10 == 1:
					x.do(maillog.SenderReject, 1, 0)
				case i%50 == 49:
					x.guess(1)
				default:
					x.mail(src, 1)
				}
			})
		}},
		{"a list errs and names everybody", func(x *server) { x.do(maillog.DNSBLReject, 1000, time.Second) }},
		{"a lookup of ours fails", func(x *server) { x.do(maillog.Other, 1000, time.Second) }},

		{"a saved password is wrong every few minutes", func(x *server) { x.each(576, 150*time.Second, func(int) { x.login(1, false) }) }},
		{"... every minute at four connections", func(x *server) {
			x.each(1440, time.Minute, func(int) { x.each(4, 0, func(int) { x.login(1, false) }) })
		}},
		{"... every minute, and the log does not say whose", func(x *server) { x.each(1440, time.Minute, func(int) { x.login(0, false) }) }},
		{"... those of a family, every half hour", func(x *server) { x.each(150, 30*time.Minute, func(i int) { x.login(i%4+1, false) }) }},
		{"a new telephone: five names, and then the right one", func(x *server) {
			x.each(5, 10*time.Second, func(i int) { x.login(i+1, false) })
			x.login(9, true)
		}},
		{"an old client looks for new mail every minute, without TLS", func(x *server) {
			x.each(1440, time.Minute, func(int) {
				x.see(maillog.Event{Kind: maillog.AuthFailure, User: name(1), Submission: true, Untried: true})
			})
		}},
		{"an office on the day when all passwords expire", func(x *server) {
			x.each(20, time.Minute, func(i int) { x.login(i+1, true) })
			x.wait(20 * time.Hour)
			x.each(600, 30*time.Second, func(i int) { x.login(i%20+1, false) })
		}},
		{"thirty people mistype their passwords once", func(x *server) {
			x.each(30, 10*time.Second, func(i int) { x.login(i+1, false); x.wait(10 * time.Second); x.login(i+1, true) })
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newServer()
			x.others(300)
			c.tell(x)
			if len(x.blocks)+len(x.spared) > 0 {
				t.Errorf("blocked: %s", x.account())
			}
		})
	}
}

// TestNamelessLog: where the log never says who got mail, a newsletter with many dead addresses is not blocked for that.
func TestNamelessLog(t *testing.T) {
	x := newServer()
	x.each(300, time.Second, func(int) { x.see(maillog.Event{Kind: maillog.Delivered, User: name(77)}) })
	x.wait(3 * time.Hour)
	x.each(500, time.Second, func(i int) {
		if i%5 < 2 {
			x.do(maillog.UnknownRecipient, 1, 0)
		} else {
			x.see(maillog.Event{Kind: maillog.Delivered, User: name(77)})
		}
	})
	if len(x.blocks)+len(x.spared) > 0 {
		t.Errorf("blocked: %s", x.account())
	}
}

// TestNewsletter: nobody has heard of it before, two in five of its addresses are dead, in any order, and the log names the others late,
// because a filter takes its time.
func TestNewsletter(t *testing.T) {
	const runs = 100
	rnd := rand.New(rand.NewPCG(seeds.Of(t), 5))
	for _, late := range []int{0, 10, 50} { // messages
		blocked := 0
		for i := range runs {
			x := newServer()
			x.others(300)
			x.next = 1e6 * (i + 1)
			var reached []int // by which message
			x.each(500, time.Second, func(i int) {
				if rnd.IntN(5) < 2 {
					x.do(maillog.UnknownRecipient, 1, 0)
				} else {
					x.see(maillog.Event{Kind: maillog.Delivered, User: name(77)})
					reached = append(reached, i)
				}
				for len(reached) > 0 && reached[0]+late <= i {
					x.see(maillog.Event{Kind: maillog.Recipient, User: name(5000 + reached[0]), Asked: at(ownDomain, 5000+reached[0])})
					reached = reached[1:]
				}
			})
			if len(x.blocks)+len(x.spared) > 0 {
				blocked++
			}
		}
		if t.Logf("named %d messages later: %d of %d blocked", late, blocked, runs); blocked > runs/50 {
			t.Error("too many")
		}
	}
}
