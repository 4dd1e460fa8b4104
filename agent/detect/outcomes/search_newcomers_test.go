package outcomes

import (
	"cmp"
	"math/rand/v2"
	"testing"
	"time"
)

// This file searches over legitimate servers that are blocked before they have delivered a message.

// everyFourHours is an invented schedule whose retries are too rare to count as such.
var everyFourHours = &retrySchedule{"every four hours", 3 * day, 5 * time.Minute, pauses(240), false}

var hourlyEximRetries = &retrySchedule{"Exim with hourly queue runs", 4 * day, time.Hour, eximBackoff, true}

var newcomerRetries = []*retrySchedule{
	postfixRetries, eximRetries, opensmtpdRetries, mailgunRetries, sesRetries, everyFourHours, hourlyEximRetries,
	{"qmail", 7 * day, 5 * time.Minute, quadraticBackoff, false}, moxRetries, stalwartRetries, kumoRetries,
}

// A newcomer has a few good messages behind some for deleted mailboxes.
type newcomer struct {
	site
	Server             server
	Retries            *retrySchedule
	Dead, Copies, Good int
	Age                time.Duration // of its messages; after an outage, its retries are rare from the start

	IsNameless, IsShuffled, IsGreylisted bool
	Restarts                             bool // of the agents
}

func randomNewcomer(r *rand.Rand) newcomer {
	c := newcomer{
		site:       randomSite(r),
		Server:     oneOf(r, postfix, postfix, exim, sendmail, opensmtpd),
		Retries:    oneOf(r, newcomerRetries...),
		Dead:       between(r, 12, 120),
		Copies:     oneOf(r, 1, 1, 1, 4),
		IsNameless: oneIn(r, 3),
		IsShuffled: oneIn(r, 3),
		Restarts:   oneIn(r, 4),
	}
	c.Installed = oneOf(r, longAgo, longAgo, atStart)
	c.IsGreylisted = c.Server == postfix && oneIn(r, 3)
	if oneIn(r, 4) {
		c.Age = min(20*time.Hour, c.Retries.lifetime/4)
	}
	c.Good = oneOf(r, 1, 5, 5)
	return c
}

func (c newcomer) simulate(seed uint64) result {
	s := c.apply(scenario{siteSize: 5, isNameless: c.IsNameless})
	s.before = func(w *world) {
		w.sleepUntil(start.Add(-day))
		c.receiveOtherMail(w, 100)
	}
	s.run = func(w *world) {
		w.stopAfter(c.Retries.lifetime + time.Hour)
		w.stopOnceDelivered(time.Hour)
		if c.Restarts {
			w.restartOften()
		}

		sender := mixedSender{Server: c.Server, Retries: c.Retries, IsShuffled: c.IsShuffled, IsGreylisted: c.IsGreylisted}
		q := sender.newQueue(w)
		for _, to := range recipients(c.Dead*c.Copies, c.Dead, invented) {
			q.try(&message{recipient: to, reject: asUnknown, queued: w.now.Add(-c.Age)})
		}
		for i := range c.Good {
			w.result.Expired++ // until it is delivered
			q.try(&message{recipient: user(i), queued: w.now.Add(-c.Age)})
		}
	}
	return simulate(s, seed)
}

// A trial has room for 20 unknown recipients, so a queue that is kept for only hours can expire first. So can
// KumoMTA's, which makes nine attempts in all. A server without a name is firewalled after 50.
func TestNewcomersDeliver(t *testing.T) {
	search(t, 16, func(t *testing.T, seed uint64) string {
		c := randomNewcomer(rand.New(rand.NewPCG(seed, 10)))
		group := "have a name"
		if c.IsNameless {
			group = "have no name"
		}

		got := c.simulate(seed)
		if got.Expired == 0 {
			return group + ", and lose no mail"
		}

		t.Logf("seed %d: %d good messages have expired; %+v", seed, got.Expired, c)
		isRetriedOften := c.Retries.lifetime >= 4*day && c.Retries != kumoRetries
		if isRetriedOften && (!c.IsNameless || c.Dead <= 50 && c.Age == 0) {
			t.Errorf("seed %d: the newcomer loses mail, want none lost", seed)
		}
		return group + ", and lose mail"
	})
}

// A greylist defers a sender for five minutes from its first attempt. The nodes of a site share it.
type greylist struct {
	isOn  bool
	first time.Time
}

func (g *greylist) defers(s *session, to string) bool {
	g.first = cmp.Or(g.first, s.w.now)
	if !g.isOn || s.w.now.Sub(g.first) >= 5*time.Minute {
		return false
	}
	postgrey(s, to)
	return true
}

// A delistedSender is on the site's DNSBL for some hours.
type delistedSender struct {
	site
	Retries       *retrySchedule
	PerDay, Hours int // with 0 a day, it is delisted at once, and then sends one message
	IsGreylisted  bool
	Restarts      bool // of the agents
}

// simulate returns how many messages from after the delisting are lost, and the longest wait since the delisting.
func (c delistedSender) simulate(seed uint64) (lost int, waited time.Duration) {
	delistedAt := start.Add(time.Duration(c.Hours) * time.Hour)
	listed := listing{}
	grey := greylist{isOn: c.IsGreylisted}
	send := func(q *queue) {
		waitStart := delistedAt
		isLater := q.w.now.After(delistedAt)
		if isLater {
			waitStart = q.w.now
			lost++
		}

		q.send(message{recipient: user(1), reject: func(s *session, to string) (isDeferred bool) {
			if s.w.now.Before(delistedAt) {
				listed.reject(s, to)
				return false
			}
			if grey.defers(s, to) {
				return true
			}

			s.accept(to)
			if isLater || !c.hasLongPauses() {
				waited = max(waited, s.w.now.Sub(waitStart))
			}
			if isLater {
				lost--
			}
			return false
		}})
	}

	s := c.apply(scenario{siteSize: 3})
	s.run = func(w *world) {
		if c.Restarts {
			w.restartOften()
		}
		q := queue{server: postfix, pace: time.Second, retries: c.Retries}.start(w)
		for range 3 * c.Nodes {
			if c.PerDay > 0 || !w.blocks(w.client, mxPort) {
				send(q)
			}
			w.sleep(10 * time.Minute)
		}

		r := rand.New(rand.NewPCG(seed, 12))
		if c.PerDay == 0 {
			delistedAt = w.now
			w.sleep(time.Duration(between(r, 1, 1200)) * time.Minute)
			send(q)
		}
		for !w.now.After(delistedAt) {
			w.sleep(time.Duration(r.ExpFloat64() * float64(day) / float64(c.PerDay)))
			send(q)
		}
		for lost > 0 || len(q.messages) > 0 {
			w.sleep(time.Hour)
		}
		w.stopAfter(w.elapsed() + time.Hour)
	}

	simulate(s, seed)
	return lost, waited
}

// hasLongPauses reports whether a message from before the delisting may have reached pauses of days between attempts.
// Its wait then depends on the queue, and is not measured.
func (c delistedSender) hasLongPauses() bool {
	return c.Retries == moxRetries || c.Retries == stalwartRetries || c.Retries == kumoRetries
}

// maxWait allows for a message that just misses a trial, or is greylisted in it. That waits for its own next attempt,
// which some queues make only after hours.
func (c delistedSender) maxWait() time.Duration {
	limit := 7 * time.Hour
	switch c.Retries {
	case postfixRetries, eximRetries, sesRetries:
		limit = 270 * time.Minute
	case everyFourHours:
		limit = 21 * time.Hour
	}

	switch {
	case c.IsGreylisted && c.Retries == stalwartRetries:
		limit += day
	case c.IsGreylisted:
		limit += 7 * time.Hour
	}
	return limit
}

func TestDelistedSendersDeliver(t *testing.T) {
	search(t, 16, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 11))
		c := delistedSender{
			site:     randomSite(r),
			Retries:  newcomerRetries[seed%uint64(len(newcomerRetries))],
			PerDay:   between(r, 1, 30),
			Hours:    between(r, 2, 48),
			Restarts: oneIn(r, 3),
		}
		c.IsGreylisted = oneIn(r, 2)
		if oneIn(r, 3) {
			c.PerDay = 0
		}

		limit := c.maxWait()
		lost, waited := c.simulate(seed)
		if lost > 0 || waited > limit {
			t.Errorf("seed %d: %d messages are lost, and one waits %v; want none and %v; %+v", seed, lost, waited, limit, c)
		}
		return "wait less than " + (waited.Truncate(30*time.Minute) + 30*time.Minute).String()
	})
}
