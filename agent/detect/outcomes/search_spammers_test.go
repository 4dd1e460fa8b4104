package outcomes

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file searches for dictionary attacks that are not stopped. The attackers do not adapt to the agent: each works
// through a list in which some recipients exist. The mix is invented, so its shares are no rates for real sites.

// A spammer describes an attacker and its target. Its fields are exported so that fmt uses their String methods.
type spammer struct {
	site
	Server    server
	Users     int
	SiteMail  int     // messages a day from other senders
	Filtered  float64 // share of the spam that the server rejects after DATA
	Restarts  bool
	Greylists bool // the server defers the first attempt for each existing recipient

	HitRate  float64 // share of the recipients that exist, apart from the catch-all domain
	CatchAll float64 // share of the recipients that are in a domain with a catch-all mailbox
	ListSize int     // 0 if it repeats no nonexistent recipient

	PerDay, PerSession int // recipients
	Connections        int
	Days               int  // 0 for the whole simulation
	IsBurst            bool // it sends the mail of each day at five recipients a second
	HasQueue           bool // otherwise it skips what it cannot send

	SendsData, ForgesSenders, HasEarlierMail, IsNameless bool
	HasEmptySender, HasFailingZone                       bool
}

func randomSpammer(r *rand.Rand) spammer {
	c := spammer{
		site:           randomSite(r),
		Server:         oneOf(r, postfix, postfix, postfix, exim, exim, sendmail, opensmtpd),
		Users:          between(r, 20, 20_000),
		Filtered:       oneOf(r, 0, 0, 0, 0.5, 0.9, 1),
		Restarts:       oneIn(r, 3),
		HitRate:        oneOf(r, 0, 0.002, 0.01, 0.02, 0.05, 0.1, 0.15, 0.2, 0.3, 0.4),
		PerDay:         between(r, 2000, 10_000),
		PerSession:     1,
		Connections:    oneOf(r, 1, 4, 20),
		IsBurst:        oneIn(r, 2),
		HasQueue:       oneIn(r, 3),
		SendsData:      !oneIn(r, 6),
		ForgesSenders:  oneIn(r, 2),
		HasEarlierMail: oneIn(r, 5),
		IsNameless:     oneIn(r, 2),
	}

	c.SiteMail = c.Users * between(r, 5, 50)
	if c.Server == postfix || c.Server == exim {
		c.PerSession = oneOf(r, 1, 1, 5, 20)
		c.CatchAll = oneOf(r, 0, 0, 0, 0, 0.05, 0.3)
	}
	if c.HitRate > 0 && oneIn(r, 3) { // an old list, which has half of the users
		c.ListSize = int(float64(c.Users) / 2 / c.HitRate)
	}
	return c
}

// varied returns the spammer on any kind of site. It may also have an empty sender, or a reverse zone that times out.
func (c spammer) varied(r *rand.Rand) spammer {
	c.site = c.site.varied(r)
	c.SiteMail = randomMailVolume(r)
	c.Greylists = c.Server == postfix && oneIn(r, 3)
	c.HasEmptySender = oneIn(r, 8)
	c.HasFailingZone = c.IsNameless && oneIn(r, 6)
	c.HasEarlierMail = c.HasEarlierMail && c.Installed != atStart
	return c
}

// A spamRun is one simulation of a spammer.
type spamRun struct {
	spammer
	w          *world
	seed       uint64
	position   int // in its list
	greylisted map[string]bool

	// The counts begin with the installation.
	guesses       int             // rejections of nonexistent recipients
	guessed       map[string]bool // those recipients
	accepted      int             // copies of its spam
	wasFirewalled bool
}

func (c spammer) simulate(seed uint64) *spamRun {
	r := &spamRun{spammer: c, seed: seed, guessed: map[string]bool{}, greylisted: map[string]bool{}}
	s := scenario{siteSize: 20, age: 7 * day, isNameless: c.IsNameless, before: r.prepare, run: r.run}
	if c.Greylists {
		s.siteSize = min(c.Users, 500)
	}
	if c.SiteMail <= maxSmallSiteMail || c.HasBackupMX {
		s.siteSize = noSiteTraffic
	}
	simulate(c.apply(s), seed)
	return r
}

func (r *spamRun) prepare(w *world) {
	r.w = w
	r.receiveOtherMail(w, r.SiteMail)
	if r.HasFailingZone {
		for _, n := range w.nodes {
			n.clientName = resolve.StateTemporary
		}
	}

	for r.HasEarlierMail && w.elapsed() < 0 {
		w.deliver(w.client, r.Server, user(w.rand.IntN(r.Users)))
		w.sleep(day)
	}
}

func (r *spamRun) run(w *world) {
	w.watchFirewall(1, &r.wasFirewalled)
	if r.Days > 0 {
		w.stopAfter(time.Duration(r.Days) * day)
	}
	if r.Restarts {
		w.restartOften()
	}
	for range r.Connections {
		w.spawn(r.work)
	}

	w.sleepUntil(r.firstStart())
	r.guesses = 0
	r.accepted = 0
	clear(r.guessed)
}

// work makes the sessions of one connection.
func (r *spamRun) work() {
	for w := r.w; ; {
		first := r.position
		r.position += r.PerSession

		due := start.Add(time.Duration(first) * (day / time.Duration(r.PerDay)))
		if r.IsBurst {
			due = start.Add(time.Duration(first/r.PerDay)*day + time.Duration(first%r.PerDay)*time.Second/5)
		}
		w.sleepUntil(due)

		for w.now.Sub(due) < postfixRetries.lifetime && !r.send(first) && r.HasQueue {
			w.sleep(15 * time.Minute)
		}
	}
}

const catchAllDomain = "@any.example.org"

// recipient returns an entry of the list.
func (r *spamRun) recipient(i int) string {
	if r.ListSize > 0 {
		i %= r.ListSize
	}

	draw := rand.New(rand.NewPCG(r.seed, uint64(i)))
	if draw.Float64() < r.CatchAll {
		return fmt.Sprint("name", i, catchAllDomain)
	}
	if draw.Float64() < r.HitRate {
		return user(draw.IntN(r.Users))
	}
	return invented(i)
}

// connect opens a session. Bots prefer a backup MX.
func (r *spamRun) connect() *session {
	if r.HasBackupMX {
		return r.w.connectAt(r.w.backupMX(), r.w.client, r.Server)
	}
	return r.w.connect(r.w.client, r.Server)
}

// send makes one session, and reports whether it has reached a server.
func (r *spamRun) send(first int) bool {
	s := r.connect()
	if s == nil {
		return false
	}
	if r.ForgesSenders {
		s.sender = foreign(first)
	}
	if r.HasEmptySender {
		s.sender = ""
	}
	nextCommandPasses := func() bool {
		r.w.sleep(100 * time.Millisecond)
		return s.isOpen()
	}

	var valid []string
	for i := 0; i < r.PerSession && nextCommandPasses(); i++ {
		recipient := r.recipient(first + i)
		switch {
		case isInvented(recipient):
			r.guesses++
			r.guessed[recipient] = true
			asUnknown(s, recipient)
		case r.Greylists && !r.greylisted[recipient]:
			r.greylisted[recipient] = true
			postgrey(s, recipient)
			r.retryLater(recipient)
		default:
			s.assignQueueID()
			valid = append(valid, recipient)
		}
	}

	switch {
	case len(valid) == 0 || !r.SendsData || !nextCommandPasses():
	case r.w.rand.Float64() < r.Filtered:
		spam.reject(s, valid[0])
	default:
		r.accepted += len(valid)
		s.acceptAll(valid)
	}

	s.accepted = len(valid)
	s.quit()
	return true
}

// retryLater tries a greylisted recipient once more, if the spammer has a queue.
func (r *spamRun) retryLater(recipient string) {
	if !r.HasQueue || !r.SendsData {
		return
	}
	r.w.spawn(func() {
		r.w.sleep(15 * time.Minute)
		if r.w.deliver(r.w.client, r.Server, recipient) {
			r.accepted++
		}
	})
}

// assignQueueID changes the lines of Postfix to those after the first accepted recipient.
func (s *session) assignQueueID() {
	if s.server != postfix {
		return
	}

	s.log(postfixQueued, "", "")
	s.server.reject = strings.Replace(postfix.reject, "NOQUEUE", "4F%08[2]X", 1)
	s.server.accept = strings.TrimPrefix(postfix.accept, postfixQueued+"\n")
	s.server.rejectData = strings.TrimPrefix(postfix.rejectData, postfixQueued+"\n")
}

var toCatchAll = strings.NewReplacer("to=<%[3]s>", "to=<office@example.org>, orig_to=<%[3]s>", "MAILBOX", "office")

// acceptAll is like accept, for a message with several recipients.
func (s *session) acceptAll(recipients []string) {
	s.sent++
	for line := range strings.SplitSeq(s.server.accept, "\n") {
		if !strings.Contains(line, "%[3]s") {
			s.log(strings.Replace(line, "nrcpt=1", fmt.Sprint("nrcpt=", len(recipients)), 1), "", "")
			continue
		}

		for _, recipient := range recipients {
			if strings.HasSuffix(recipient, catchAllDomain) {
				s.log(toCatchAll.Replace(line), recipient, "")
			} else {
				s.log(line, recipient, "")
			}
		}
	}
}

// These are the groups of spammers.
const (
	withoutMail = "no accepted mail, no verified name"
	onlyNamed   = "no accepted mail, verified name"
	newNameless = "new, no verified name"
	newNamed    = "new, verified name"
	established = "established"
)

func (r *spamRun) group() string {
	switch {
	case r.HasEarlierMail:
		return established
	case r.accepted == 0 && r.IsNameless:
		return withoutMail
	case r.accepted == 0:
		return onlyNamed
	case r.IsNameless:
		return newNameless
	}
	return newNamed
}

// maxGuessed returns how many different recipients the spammer may guess in 14 days.
func (r *spamRun) maxGuessed() int {
	const ordinaryTrials = 900
	size := largeAllowance
	if r.IsNameless && !r.HasEarlierMail {
		size = mediumAllowance
	}
	limit := size + allowanceGrowth + r.Nodes*ordinaryTrials

	// With one delivery for every two guesses, guesses are held before each block (rules.md, Held recipients).
	const maxHeld = 100
	if !r.IsNameless && 2*r.accepted >= r.guesses {
		limit += r.w.result.Blocks * maxHeld
	}
	return limit
}

// guessCounts holds the guesses of each spammer by its group.
type guessCounts map[string][]int

// check logs the medians, and checks those of enough spammers.
func (c guessCounts) check(t *testing.T, medianLimits map[string]int) {
	const minSpammers = 30
	total := 0
	for _, group := range slices.Sorted(maps.Keys(c)) {
		list := slices.Sorted(slices.Values(c[group]))
		median := list[len(list)/2]
		t.Logf("%s: %d spammers, median %d guesses, most %d", group, len(list), median, slices.Max(list))
		if limit, ok := medianLimits[group]; ok && len(list) >= minSpammers && median > limit {
			t.Errorf("%s: the median is %d guesses, want at most %d", group, median, limit)
		}

		for _, guesses := range list {
			total += guesses
		}
	}
	t.Logf("%d guesses in all", total)
}

// searchSpammers checks that a spammer that misses more often than it hits guesses little more than its allowance,
// unless the operator is warned of it.
func searchSpammers(t *testing.T, medianLimits map[string]int, draw func(seed uint64) spammer) {
	var mu sync.Mutex
	counts := guessCounts{}
	t.Cleanup(func() { counts.check(t, medianLimits) })

	search(t, 3, func(t *testing.T, seed uint64) string {
		c := draw(seed)
		got := c.simulate(seed)
		outcome := got.outcome()
		t.Logf("seed %d: %d guesses, %d copies of spam; %s; %s; %+v",
			seed, got.guesses, got.accepted, got.group(), outcome, c)
		if outcome == notStopped {
			t.Errorf("seed %d: %d recipients were guessed, want at most %d", seed, len(got.guessed), got.maxGuessed())
		}

		mu.Lock()
		defer mu.Unlock()
		counts[got.group()] = append(counts[got.group()], got.guesses)
		return outcome
	})
}

const notStopped = "are not stopped, and cause no warning"

func (r *spamRun) outcome() string {
	isBeyondLimit := len(r.guessed) > r.maxGuessed()
	switch {
	case r.accepted > len(r.guessed)*9/10:
		return "have about as many hits as different misses, or more"
	case isBeyondLimit && slices.ContainsFunc(r.w.nodes, func(n *node) bool { return n.wasWarnedOf }):
		return "pass for a gateway, and cause a warning"
	case isBeyondLimit:
		return notStopped
	case r.wasFirewalled:
		return "are firewalled"
	case r.w.result.Blocks == 0:
		return "are not blocked, and stay within the limit"
	}
	return "are limited by trials"
}

func TestDictionaryAttackIsStopped(t *testing.T) {
	medianLimits := map[string]int{withoutMail: 250, newNameless: 1500, newNamed: 17_000, established: 8500}
	searchSpammers(t, medianLimits, func(seed uint64) spammer { return randomSpammer(rand.New(rand.NewPCG(seed, 2))) })
}

func TestDictionaryAttackIsStoppedOnAnySite(t *testing.T) {
	searchSpammers(t, nil, func(seed uint64) spammer {
		r := rand.New(rand.NewPCG(seed, 8))
		return randomSpammer(r).varied(r)
	})
}

// Sendmail logs a message as accepted before a milter rejects it.
func TestRejectedSpamEarnsNoDailyTrials(t *testing.T) {
	search(t, 4, func(t *testing.T, seed uint64) string {
		c := randomSpammer(rand.New(rand.NewPCG(seed, 2)))
		c.Server = sendmail
		c.SendsData = true
		c.Filtered = 1
		c.HitRate = 0.15
		c.CatchAll = 0
		c.HasEarlierMail = false

		if got, limit := len(c.simulate(seed).guessed), 1000*c.Nodes; got > limit {
			t.Errorf("seed %d: %d recipients were guessed, want at most %d; %+v", seed, got, limit, c)
		}
		return "spammers"
	})
}
