package score

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// TestAttackScenariosAreBlocked checks that each attacker is blocked with the right cause and on the right ports.
// In the scenarios of this file, emit(kind, n, pause) generates n events with new names, and repeat(n, pause, f) calls
// f n times. Both advance the clock by pause after each. Mailboxes and login names are numbers.
func TestAttackScenariosAreBlocked(t *testing.T) {
	for _, tt := range []struct {
		name  string
		cause block.Cause
		run   func(srv *server)
	}{
		{"fifty recipients in a minute", block.Dictionary, func(srv *server) {
			srv.emit(maillog.UnknownRecipient, 50, time.Second)
		}},
		{"twenty recipients in an hour", block.Dictionary, func(srv *server) {
			srv.emit(maillog.UnknownRecipient, 20, 3*time.Minute)
		}},
		{"a recipient every ten minutes for two days", block.Dictionary, func(srv *server) {
			srv.emit(maillog.UnknownRecipient, 288, 10*time.Minute)
		}},
		{"... and a message to the same recipient every three hours", block.Dictionary, func(srv *server) {
			srv.repeat(16, noPause, func(int) {
				srv.deliverToMailbox(src, 1)
				srv.emit(maillog.UnknownRecipient, 18, 10*time.Minute)
			})
		}},
		{"the first recipient is valid", block.Dictionary, func(srv *server) {
			srv.deliverToMailbox(src, 1)
			srv.emit(maillog.UnknownRecipient, 30, time.Second)
		}},
		{"every other recipient is the same valid one", block.Dictionary, func(srv *server) {
			srv.repeat(60, time.Second, func(int) {
				srv.emit(maillog.UnknownRecipient, 1, time.Second)
				srv.deliverToMailbox(src, 1)
			})
		}},
		{"... and valid recipients are not logged", block.Dictionary, func(srv *server) {
			srv.repeat(250, time.Second, func(int) {
				srv.emit(maillog.UnknownRecipient, 1, time.Second)
				srv.observe(maillog.Event{Kind: maillog.Delivered})
			})
		}},
		{"one line that represents thirty events", block.Dictionary, func(srv *server) {
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Count: 30})
		}},
		{"a valid recipient before a dictionary attack, with a null sender", block.Dictionary, func(srv *server) {
			srv.repeat(40, 5*time.Second, func(i int) {
				srv.observe(maillog.Event{
					Kind:                   maillog.UnknownRecipient,
					User:                   nameHash(i + 1),
					AutomatedSender:        true,
					AfterAcceptedRecipient: true,
				})
			})
		}},
		{"null sender, ten recipients a second", block.Dictionary, func(srv *server) {
			srv.repeat(40, 100*time.Millisecond, func(i int) {
				srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
			})
		}},
		{"one recipient every two seconds", block.Dictionary, func(srv *server) {
			srv.repeat(40, 2*time.Second, func(int) { srv.tryRecipient(1) })
		}},
		{"a mistake every five seconds, although its mail was accepted", block.ProtocolAbuse, func(srv *server) {
			srv.repeat(12, time.Hour, func(int) { srv.deliverToMailbox(src, 1) })
			srv.repeat(100, 5*time.Second, func(int) { srv.observe(maillog.Event{Kind: maillog.ProtocolError}) })
		}},
		{"one password every fifty seconds", block.AuthBrute, func(srv *server) {
			srv.repeat(600, 50*time.Second, func(int) { srv.failLoginAs(1) })
		}},
		{"a list a quarter of which is valid, and no filter", block.Dictionary, func(srv *server) {
			srv.repeat(100, 10*time.Second, func(i int) {
				srv.emit(maillog.UnknownRecipient, 3, time.Second)
				srv.deliverToMailbox(src, i+1)
			})
		}},
		{"a spamtrap", block.Trap, func(srv *server) { srv.offend(maillog.Trap, src) }},
		{"a spamtrap, after twenty messages to the same recipient", block.Trap, func(srv *server) {
			srv.repeat(20, time.Minute, func(int) { srv.deliverToMailbox(src, 1) })
			srv.offend(maillog.Trap, src)
		}},

		{"a compromised sender: a week of mail, then 200 unknown recipients", block.Dictionary, func(srv *server) {
			srv.repeat(50, 3*time.Hour, func(i int) { srv.deliverToMailbox(src, i%10+1) })
			srv.addBackgroundMail(300)
			srv.emit(maillog.UnknownRecipient, 200, time.Second)
		}},

		{"relay attempts to ten domains in ten minutes", block.RelayProbe, func(srv *server) {
			srv.emit(maillog.RelayDenied, 10, time.Minute)
		}},
		{"relay attempts to one domain every second", block.RelayProbe, func(srv *server) {
			srv.repeat(400, time.Second, func(i int) { srv.tryRelay(1, i) })
		}},
		{"pregreet", block.ProtocolAbuse, func(srv *server) { srv.emit(maillog.Pregreet, 3, time.Minute) }},
		{"a web scanner", block.ProtocolAbuse, func(srv *server) { srv.emit(maillog.ProtocolError, 12, time.Second) }},
		{"repeatedly disconnected for too many errors", block.ProtocolAbuse, func(srv *server) {
			srv.emit(maillog.TooManyErrors, 6, time.Minute)
		}},
		{"spam and nothing else", block.ProtocolAbuse, func(srv *server) {
			srv.emit(maillog.SpamReject, 20, time.Minute)
		}},
		{"over the limit for minutes, if that has points", block.Flood, func(srv *server) {
			srv.scoreRateLimits()
			srv.emit(maillog.RateLimit, 500, time.Second)
		}},
		{"senders whose domains do not exist", block.ProtocolAbuse, func(srv *server) {
			srv.emit(maillog.SenderReject, 200, time.Second)
		}},

		{"login names from a list", block.AuthBrute, func(srv *server) {
			srv.emit(maillog.AuthFailure, 12, 20*time.Second)
		}},
		{"... after a login", block.AuthBrute, func(srv *server) {
			srv.logInAs(1)
			srv.emit(maillog.AuthFailure, 12, 5*time.Second)
		}},
		{"one login name, a password every half minute", block.AuthBrute, func(srv *server) {
			srv.repeat(120, 30*time.Second, func(int) { srv.failLoginAs(1) })
		}},
		{"a password every two seconds, no names in the log", block.AuthBrute, func(srv *server) {
			srv.repeat(40, 2*time.Second, func(int) { srv.failLoginAs(unloggedName) })
		}},
		{"a password every forty seconds, no names in the log", block.AuthBrute, func(srv *server) {
			srv.repeat(80, 40*time.Second, func(int) { srv.failLoginAs(unloggedName) })
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServerWithOtherSenders()
			tt.run(srv)
			srv.wantBlocks(t, "after the attack", 1)

			wantScope := block.ScopeMX
			if tt.cause == block.AuthBrute {
				wantScope = block.ScopeAll
			}
			v := srv.blocks[0]
			wantEqual(t, "prefix", v.Prefix, netip.PrefixFrom(src, 32))
			wantEqual(t, "cause", v.Cause, tt.cause)
			wantEqual(t, "scope", v.Scope, wantScope)
			wantEqual(t, "prior blocks", v.PriorBlocks, 0)
			wantEqual(t, "duration", blockDuration(v), 72*time.Hour)
		})
	}
}

// TestLegitimateScenariosAreNotBlocked checks that noisy but legitimate hosts get no verdict, even without exemptions.
func TestLegitimateScenariosAreNotBlocked(t *testing.T) {
	for _, tt := range []struct {
		name string
		run  func(srv *server)
	}{
		{"backscatter from a known sender", func(srv *server) {
			srv.repeat(12, time.Hour, func(i int) { srv.deliverToMailbox(src, i+1) })
			srv.repeat(200, 100*time.Millisecond, func(i int) {
				srv.observe(maillog.Event{
					Kind:            maillog.UnknownRecipient,
					User:            nameHash(10_000 + i),
					AutomatedSender: true,
				})
			})
		}},
		{"a known device makes the same mistake every five minutes, for two days", func(srv *server) {
			srv.repeat(12, time.Hour, func(int) { srv.deliverToMailbox(src, 1) })
			srv.repeat(576, 5*time.Minute, func(int) { srv.observe(maillog.Event{Kind: maillog.ProtocolError}) })
		}},
		{"a known monitor sends a hundred alerts to a deleted mailbox", func(srv *server) {
			srv.repeat(12, time.Hour, func(int) { srv.deliverToMailbox(src, 1) })
			srv.repeat(100, 2*time.Second, func(int) { srv.tryRecipient(2) })
		}},
		{"five unknown recipients among thirty good ones", func(srv *server) {
			srv.repeat(30, time.Second, func(i int) {
				if i%6 == 0 {
					srv.emit(maillog.UnknownRecipient, 1, time.Second)
				}
				srv.deliverToMailbox(src, i+1)
			})
		}},
		{"a mailing list: 500 dead addresses at the end of 20,000 messages", func(srv *server) {
			srv.repeat(20000, 100*time.Millisecond, func(i int) { srv.deliverToMailbox(src, i%300+1) })
			srv.emit(maillog.UnknownRecipient, 500, 100*time.Millisecond)
			srv.emit(maillog.TooManyErrors, 25, time.Second)
		}},
		{"a newsletter: two dead addresses in five, a week after the last one", func(srv *server) {
			srv.repeat(5000, time.Second, func(i int) { srv.deliverToMailbox(src, i+1) })
			srv.wait(5 * day)
			srv.repeat(5000, time.Second, func(i int) {
				if i%5 < 2 {
					srv.offend(maillog.UnknownRecipient, src)
				} else {
					srv.deliverToMailbox(src, i+1)
				}
				if i%50 == 49 {
					srv.offend(maillog.TooManyErrors, src)
				}
			})
		}},
		{"a mailing list: four spamtraps in a day", func(srv *server) {
			srv.repeat(1000, time.Second, func(i int) { srv.deliverToMailbox(src, i+1) })
			srv.emit(maillog.Trap, 4, 6*time.Hour)
		}},
		{"two messages to forty recipients, fifteen of them deleted", func(srv *server) {
			for range 2 {
				for i := range 15 {
					srv.observe(maillog.Event{
						Kind:                   maillog.UnknownRecipient,
						User:                   nameHash(100 + i),
						AfterAcceptedRecipient: true,
					})
				}
				srv.observe(maillog.Event{Kind: maillog.Delivered})
				srv.wait(time.Second)
				for i := range 25 {
					srv.logRecipient(200+i, 200+i)
				}
			}
		}},
		{"a program writes to a deleted mailbox every five minutes", func(srv *server) {
			srv.repeat(288, 5*time.Minute, func(int) { srv.tryRecipient(1) })
		}},
		{"... to eight of them every minute", func(srv *server) {
			srv.repeat(1440, time.Minute, func(i int) { srv.tryRecipient(i%8 + 1) })
		}},
		{"nine unknown recipients a day for a month", func(srv *server) {
			srv.repeat(30, day, func(int) { srv.emit(maillog.UnknownRecipient, 9, time.Second) })
		}},
		{"an unknown recipient every half hour for three days", func(srv *server) {
			srv.emit(maillog.UnknownRecipient, 144, 30*time.Minute)
		}},
		{"a new shop: one recipient in five is mistyped", func(srv *server) {
			srv.repeat(300, 20*time.Minute, func(i int) {
				if i%5 == 0 {
					srv.offend(maillog.UnknownRecipient, src)
				} else {
					srv.deliverToMailbox(src, i+1)
				}
			})
		}},
		{"a daily correspondent sends to a list with fourteen deleted mailboxes", func(srv *server) {
			srv.repeat(30, day, func(int) { srv.deliverToMailbox(src, 1) })
			srv.emit(maillog.UnknownRecipient, 12, time.Second)
		}},
		{"a backup server reports to nine deleted names every hour", func(srv *server) {
			srv.repeat(9*240, 400*time.Second, func(i int) { srv.tryRecipient(i%9 + 1) })
		}},
		{"a queue flush after a local outage: over the rate limit, one recipient in sixty unknown", func(srv *server) {
			srv.repeat(600, 200*time.Millisecond, func(i int) {
				srv.offend(maillog.RateLimit, src)
				if i%60 == 59 {
					srv.offend(maillog.UnknownRecipient, src)
				} else {
					srv.deliverToMailbox(src, i%50+1)
				}
			})
		}},
		{"sender verification callouts, two every four minutes", func(srv *server) {
			srv.repeat(600, 2*time.Minute, func(i int) {
				srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
			})
		}},

		{"mail for a former customer's domain", func(srv *server) {
			srv.repeat(50, time.Minute, func(int) { srv.deliverToMailbox(src, 1) })
			srv.repeat(20, time.Minute, func(i int) { srv.tryRelay(1, i) })
		}},
		{"a monitor tests every five minutes that we do not relay", func(srv *server) {
			srv.repeat(288, 5*time.Minute, func(i int) { srv.tryRelay(i%2+1, 1) })
		}},
		{"a monitor connects every ten seconds", func(srv *server) {
			srv.repeat(8640, 10*time.Second, func(int) {
				srv.emit(maillog.Connect, 1, noPause)
				srv.emit(maillog.Disconnect, 1, noPause)
			})
		}},
		{"obeys greylisting", func(srv *server) {
			srv.repeat(200, time.Minute, func(int) {
				srv.emit(maillog.Greylisted, 2, 5*time.Minute)
				srv.deliverToMailbox(src, 1)
			})
		}},
		{"its TLS does not work, and connections are lost", func(srv *server) {
			srv.emit(maillog.LostConnection, 5000, time.Second)
		}},
		{"has no PTR record", func(srv *server) {
			srv.repeat(1000, time.Second, func(int) {
				srv.emit(maillog.NoRDNS, 1, time.Second)
				srv.deliverToMailbox(src, 1)
			})
		}},
		{"HELO name rejected every five minutes", func(srv *server) {
			srv.emit(maillog.HeloReject, 288, 5*time.Minute)
		}},
		{"the domain of its sender has no DNS for a while", func(srv *server) {
			srv.repeat(400, time.Second, func(int) {
				srv.observe(maillog.Event{Kind: maillog.SenderReject, Temporary: true})
			})
		}},
		{"opens a hundred connections at once", func(srv *server) { srv.emit(maillog.RateLimit, 100, noPause) }},
		{"breaks the protocol in each message", func(srv *server) {
			srv.repeat(1000, time.Second, func(int) {
				srv.emit(maillog.ProtocolError, 1, time.Second)
				srv.deliverToMailbox(src, 1)
			})
		}},
		{"a forwarder: a fifth is spam", func(srv *server) {
			srv.repeat(400, time.Minute, func(int) {
				srv.repeat(4, noPause, func(int) { srv.deliverToMailbox(src, 1) })
				srv.offend(maillog.SpamReject, src)
			})
		}},
		{"a forwarder to one mailbox: a third is spam, a tenth has no sender, and an alias is gone", func(srv *server) {
			srv.repeat(3000, 5*time.Minute, func(i int) {
				switch {
				case i%3 == 0:
					srv.offend(maillog.SpamReject, src)
				case i%10 == 1:
					srv.offend(maillog.SenderReject, src)
				case i%50 == 49:
					srv.tryRecipient(1)
				default:
					srv.deliverToMailbox(src, 1)
				}
			})
		}},
		{"a faulty DNSBL lists every client", func(srv *server) { srv.emit(maillog.DNSBLReject, 1000, time.Second) }},
		{"a local lookup fails", func(srv *server) { srv.emit(maillog.Other, 1000, time.Second) }},

		{"a saved password is wrong every few minutes", func(srv *server) {
			srv.repeat(576, 150*time.Second, func(int) { srv.failLoginAs(1) })
		}},
		{"... every minute at four connections", func(srv *server) {
			srv.repeat(1440, time.Minute, func(int) { srv.repeat(4, noPause, func(int) { srv.failLoginAs(1) }) })
		}},
		{"... every minute, with no username in the log", func(srv *server) {
			srv.repeat(1440, time.Minute, func(int) { srv.failLoginAs(unloggedName) })
		}},
		{"... those of a family, every half hour", func(srv *server) {
			srv.repeat(150, 30*time.Minute, func(i int) { srv.failLoginAs(i%4 + 1) })
		}},
		{"a new phone: five wrong usernames, then the right one", func(srv *server) {
			srv.repeat(5, 10*time.Second, func(i int) { srv.failLoginAs(i + 1) })
			srv.logInAs(9)
		}},
		{"an old client looks for new mail every minute, without TLS", func(srv *server) {
			srv.repeat(1440, time.Minute, func(int) {
				srv.observe(maillog.Event{
					Kind:              maillog.AuthFailure,
					User:              nameHash(1),
					Submission:        true,
					PasswordUnchecked: true,
				})
			})
		}},
		{"an office on the day when all passwords expire", func(srv *server) {
			srv.repeat(20, time.Minute, func(i int) { srv.logInAs(i + 1) })
			srv.wait(20 * time.Hour)
			srv.repeat(600, 30*time.Second, func(i int) { srv.failLoginAs(i%20 + 1) })
		}},
		{"thirty users mistype their passwords once", func(srv *server) {
			srv.repeat(30, 10*time.Second, func(i int) {
				srv.failLoginAs(i + 1)
				srv.wait(10 * time.Second)
				srv.logInAs(i + 1)
			})
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServerWithOtherSenders()
			tt.run(srv)

			if srv.verdicts() > 0 {
				t.Errorf("got a verdict, want none; evidence: %s", srv.explain())
			}
		})
	}
}

// TestNewsletterIsNotBlockedWhenRecipientsAreNotLogged checks that a newsletter with many stale addresses is not
// blocked if the log never names the delivered recipients.
func TestNewsletterIsNotBlockedWhenRecipientsAreNotLogged(t *testing.T) {
	srv := newServer()
	srv.repeat(300, time.Second, func(int) {
		srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(senderDomain)})
	})
	srv.wait(3 * time.Hour)

	srv.repeat(500, time.Second, func(i int) {
		if i%5 < 2 {
			srv.offend(maillog.UnknownRecipient, src)
		} else {
			srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(senderDomain)})
		}
	})

	if srv.verdicts() > 0 {
		t.Errorf("got a verdict, want none; evidence: %s", srv.explain())
	}
}

// TestUnknownNewsletterIsRarelyBlocked simulates a new sender whose list has two stale addresses in five, in random
// order. A slow content filter delays the log lines that name the valid recipients.
func TestUnknownNewsletterIsRarelyBlocked(t *testing.T) {
	const (
		runs         = 100
		maxBlocked   = 2
		firstMailbox = 5000
	)
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 5))
	for _, late := range []int{0, 10, 50} { // delay of the recipient's log line, in messages
		blocked := 0
		for run := range runs {
			srv := newServerWithOtherSenders()
			srv.nextName = firstUnusedName * (run + 1) // each run has other stale addresses

			var unlogged []int // indexes of messages whose recipient is not yet logged
			srv.repeat(500, time.Second, func(i int) {
				if rnd.IntN(5) < 2 {
					srv.offend(maillog.UnknownRecipient, src)
				} else {
					srv.observe(maillog.Event{Kind: maillog.Delivered, User: nameHash(senderDomain)})
					unlogged = append(unlogged, i)
				}

				for len(unlogged) > 0 && unlogged[0]+late <= i {
					mailbox := firstMailbox + unlogged[0]
					srv.logRecipient(mailbox, mailbox)
					unlogged = unlogged[1:]
				}
			})

			if srv.verdicts() > 0 {
				blocked++
			}
		}

		t.Logf("recipients logged %d messages later: %d of %d blocked", late, blocked, runs)
		if blocked > maxBlocked {
			t.Errorf("recipients logged %d messages later: %d runs end in a block, want at most %d",
				late, blocked, maxBlocked)
		}
	}
}
