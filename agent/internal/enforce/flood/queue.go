package flood

import "time"

const (
	fullAfter     = 2 * Every       // of a queue that does not become shorter
	rushAfter     = Soon * 9 / 10   // ... and became long in a moment
	shorter       = 0.8             // a server that has taken a fifth of its queue since is only being started
	moment, crowd = time.Second, 60 // honest clients do not come that fast
	rushPart      = 0.6             // of the processes
	nearly        = 0.9             // of the processes; the others are between two sessions
	fewSessions   = 5               // a server with fewer is being started, and fewer that wait are no queue

	// While it is not known how many processes there may be, they have run out when no more sessions are served for so long.
	grownAfter = 5 * time.Second

	// A standstill of the mail server is no flood: it waits for a milter or the DNS. Its queue may take a while to become shorter after
	// that. But attackers can cause one too, so it is an excuse for a minute only.
	standsAfter = 2 * time.Second
	recovers    = 10 * time.Second
	excuse      = time.Minute
)

// queue judges whether more clients call than the mail server has processes for. The zero queue has seen nobody wait.
type queue struct {
	began time.Time // somebody waits since then
	rush  bool      // ... and within a moment there were enough for all processes

	since  time.Time // it has not become a fifth shorter since then
	length int       // the most that waited since then
	waited int       // at the last look
	fewer  time.Time // when it last became shorter at all, or the rush began
	most   int       // sessions that were served at a time since then
	grew   time.Time // when most did

	stands time.Time // since then the mail server has spoken to nobody
	again  time.Time // when it spoke again after a standstill
}

// overflows takes in a count and says whether the processes have run out. A limit of 0 is not known.
func (q *queue) overflows(now time.Time, c Count, limit int) bool {
	if q.standstill(now, c) || c.Waiting < fewSessions || c.Served < fewSessions {
		q.began = time.Time{}
		return false
	}
	if q.began.IsZero() {
		*q = queue{began: now, stands: q.stands, again: q.again}
	}
	if q.since.IsZero() || float64(c.Waiting) < shorter*float64(q.length) {
		q.since, q.length, q.most, q.rush = now, c.Waiting, 0, false // who came at once is being served
	}
	if c.Waiting < q.waited {
		q.fewer = now
	}
	q.length, q.waited = max(q.length, c.Waiting), c.Waiting
	if c.Served > q.most {
		q.most, q.grew = c.Served, now
	}
	if !q.rush && float64(c.Waiting) >= max(rushPart*float64(limit), crowd) && now.Sub(q.began) <= moment {
		q.rush, q.fewer = true, now
	}
	switch lasts := now.Sub(q.since); {
	case q.rush && now.Sub(q.fewer) < rushAfter, !q.rush && lasts < fullAfter, lasts < grownAfter && now.Sub(q.again) < recovers:
		return false
	case limit == 0:
		return now.Sub(q.grew) >= grownAfter
	}
	// A loaded machine starts processes slowly, so honest clients wait long before all have been started. A queue that is full at once is
	// another thing.
	return q.rush || float64(c.Served) >= nearly*float64(limit)
}

// standstill says whether the mail server speaks to nobody, though most clients wait for its answer.
func (q *queue) standstill(now time.Time, c Count) bool {
	if c.Answered > 0 || 2*c.Owed <= c.Served {
		if !q.stands.IsZero() && now.Sub(q.stands) >= standsAfter {
			q.again = now
		}
		q.stands = time.Time{}
		return false
	}
	if q.stands.IsZero() {
		q.stands = now
	}
	return now.Sub(q.stands) < excuse
}
