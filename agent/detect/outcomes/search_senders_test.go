package outcomes

import (
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// randomSender favors senders with much bad mail, because the others are not blocked.
func randomSender(r *rand.Rand) mixedSender {
	c := mixedSender{
		Server:      oneOf(r, postfix, postfix, postfix554, postfix450, exim, exim, sendmail, opensmtpd),
		IsShuffled:  oneIn(r, 2),
		HistoryDays: oneOf(r, 0, 1, 21),
		PerDay:      between(r, 10, 5000),
		MailingDays: oneOf(r, 0, 0, 0, 1, 3, 7),
		Recipients:  between(r, 1, 500),
		BadShare:    min(0.95, math.Sqrt(r.Float64())),
		BadNames:    oneOf(r, 0, between(r, 1, 500)),
		Backlog:     oneOf(r, 0, 0, between(r, 10, 1500)),
	}

	kinds := []badKind{spam, failedDMARC, deletedMailbox, deletedMailbox, backscatter, formerDomain}
	if c.Server.tag == postfix.tag {
		kinds = append(kinds, discardedSpam, rejectedSender, deferredSender)
		c.IsGreylisted = oneIn(r, 5)
	}
	for range oneOf(r, 1, 1, 2, 4) {
		c.BadKinds = append(c.BadKinds, oneOf(r, kinds...))
	}

	// A deferred message takes a hundred sessions to simulate, so few senders have many.
	if slices.ContainsFunc(c.BadKinds, c.Server.defers) {
		limit := oneOf(r, 40, 40, 40, 40, 500)
		c.PerDay = min(c.PerDay, int(float64(limit)/c.BadShare))
		c.Backlog = min(c.Backlog, 3*limit)
	}

	if oneIn(r, 12) { // close to the limit of the promise
		c.BadKinds = []badKind{deletedMailbox}
		c.BadShare = 0.6 + 0.39*r.Float64()
		c.PerDay = int(float64(between(r, 400, 500)) / c.BadShare)
		c.Recipients = between(r, 1, 10)
		c.BadNames = 0
		c.Backlog = 0
	}

	if oneIn(r, 8) {
		c.GuessInterval = time.Duration(between(r, 2, 3600)) * time.Second
		c.GuessServer = oneOf(r, dovecot, submission, eximSubmission)
		c.GuessesUsers = oneIn(r, 2)
	}
	return c
}

// defers reports whether the server gives a kind of mail a 4xx reply.
func (s server) defers(kind badKind) bool {
	silent := server{unknownUser: s.unknownUser, relayDenied: s.relayDenied}
	return kind.name != discardedSpam.name && kind.reject(&session{server: silent}, "")
}

// A recipientCounter finds the most different recipients that a sender has written to within a day.
type recipientCounter struct {
	recent []message
	counts map[string]int
	most   int
}

func (c *recipientCounter) add(recipient string, now time.Time) {
	c.recent = append(c.recent, message{recipient: recipient, queued: now})
	c.counts[recipient]++

	// The hour allows for the time that a daily mailing takes.
	for ; now.Sub(c.recent[0].queued) > day-time.Hour; c.recent = c.recent[1:] {
		oldest := c.recent[0].recipient
		c.counts[oldest]--
		if c.counts[oldest] == 0 {
			delete(c.counts, oldest)
		}
	}
	c.most = max(c.most, len(c.counts))
}

// Once a server has delivered a message, its later good mail arrives before it expires, unless it has more than 500
// nonexistent recipients a day. Queues other than those of Postfix and Exim are also limited to 500 other rejections.
// A new server without a name must also not begin like a bot.
func TestGoodMailDoesNotExpire(t *testing.T) {
	schedules := []*retrySchedule{
		postfixRetries, eximRetries, opensmtpdRetries, mailgunRetries, sesRetries, moxRetries, stalwartRetries, kumoRetries,
	}
	for i, retries := range schedules {
		t.Run(retries.name, func(t *testing.T) {
			search(t, 3, func(t *testing.T, seed uint64) string {
				return trySender(t, retries, rand.New(rand.NewPCG(seed, uint64(i))), seed)
			})
		})
	}
}

func trySender(t *testing.T, retries *retrySchedule, r *rand.Rand, seed uint64) string {
	c := randomSender(r)
	c.Retries = retries
	setup := struct {
		site
		isBusy, hasLogin, hasTrap, restarts, isNameless bool
	}{
		site:       randomSite(r),
		isBusy:     !oneIn(r, 4), // the client is no major sender
		hasLogin:   oneIn(r, 6),
		hasTrap:    oneIn(r, 6),
		restarts:   oneIn(r, 3),
		isNameless: oneIn(r, 3),
	}

	setup.site = setup.varied(r)
	if setup.Installed == atStart {
		c.HistoryDays = 0 // the agent cannot know of earlier mail
		setup.hasLogin = false
	}

	s := setup.apply(c.scenario(""))
	s.isNameless = setup.isNameless
	s.before = func(w *world) {
		if setup.isBusy {
			setup.receiveOtherMail(w, 18*c.PerDay)
		} else {
			setup.receiveOtherMail(w, int(seed%20))
		}
		if setup.hasLogin {
			w.logIn(w.client, dovecot, "former@example.org")
		}
		if setup.restarts {
			w.restartOften()
		}
		c.sendHistory(w)
	}

	unknown := recipientCounter{counts: map[string]int{}}
	others := recipientCounter{counts: map[string]int{}}
	wasFirewalled, lookedLikeBot := false, false
	s.run = func(w *world) {
		w.watchFirewall(1, &wasFirewalled)
		q := c.newQueue(w)
		if setup.hasTrap {
			w.spawn(func() {
				w.sleep(oneOf(r, 0, 30*time.Hour, 60*time.Hour))
				q.send(message{recipient: trapAddress, reject: asUnknown})
			})
		}

		sent, good := 0, 0
		missed := map[string]bool{}
		c.run(w, func(m message) {
			// OpenSMTPD has the same reply for a foreign domain.
			isForeign := !strings.HasSuffix(m.recipient, "@example.org")
			isUnknown := isInvented(m.recipient) || isForeign && c.Server == opensmtpd
			isNew := isUnknown && unknown.counts[m.recipient] == 0
			if isUnknown {
				unknown.add(m.recipient, w.now)
			}
			if m.reject != nil && !isNew {
				others.add(strconv.Itoa(sent), w.now)
			}

			if reject := m.reject; isUnknown {
				m.reject = func(s *session, recipient string) bool {
					missed[recipient] = true
					hits := good - w.result.Expired
					lookedLikeBot = lookedLikeBot || len(missed) >= 50 && len(missed) >= 10*hits
					return reject(s, recipient)
				}
			} else if reject == nil {
				good++
			}

			sent++
			q.send(m)
		})
	}

	got := simulate(s, seed)
	isMailServer := !setup.isNameless || c.HistoryDays > 0 || setup.hasLogin
	switch {
	case wasFirewalled && isMailServer:
		t.Errorf("seed %d: a mail server is firewalled, want it to get trials\n%+v, %+v", seed, c, setup)
		return "are firewalled despite their name or history"
	case got.Expired == 0 && got.Blocks == 0:
		return "are not blocked"
	case got.Expired == 0:
		return "are blocked, and lose no mail"
	case got.expiredAfterDelivery == 0:
		return "lose only mail that was queued before their first delivery"
	case unknown.most > 500:
		return "lose mail, and write to over 500 nonexistent recipients a day"
	case wasFirewalled && lookedLikeBot:
		return "lose mail, are new without a name, and begin with 50 misses and hardly a hit"
	case others.most > 500 && retries != postfixRetries && retries != eximRetries:
		return "lose mail, and have over 500 other rejections a day"
	}
	t.Errorf("seed %d: %d good messages have expired, want none\n"+
		"%d nonexistent recipients and %d other rejections a day, %+v, %+v",
		seed, got.expiredAfterDelivery, unknown.most, others.most, c, setup)
	return "lose mail despite the promise"
}
