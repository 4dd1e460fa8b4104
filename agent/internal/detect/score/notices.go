package score

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A Notice is something that a person should know: an alarm, or a source that is not blocked although it offends.
type Notice struct {
	Key   string    `json:"key"` // the same for the same matter
	Text  string    `json:"text"`
	Since time.Time `json:"since"`
}

// maxNews bounds what News keeps.
const maxNews = 100

// notices notices what a person should know.
type notices struct {
	news   []Notice // since Scorer.News was last called
	lost   lostRecipients
	stray  strayDomain
	spared spared
}

func (x *notices) tell(n Notice) {
	if len(x.news) < maxNews {
		x.news = append(x.news, n)
	}
}

// News returns the notices that came up since the last call, oldest first. Most calls return nil.
func (s *Scorer) News() []Notice {
	n := s.site.notices.news
	s.site.notices.news = nil
	return n
}

// Notices returns what holds at now: faults of this host, and sources that were spared within the last 24 hours.
func (s *Scorer) Notices(now time.Time) (list []Notice) {
	x, sec := &s.site.notices, unix(now)
	within := func(at, span uint32) bool { return at != 0 && at+span > sec && at <= sec+clockSlack }
	if within(x.lost.told, 3600) {
		list = append(list, x.lost.notice())
	}
	if x.stray.certain() && within(x.stray.last, strayLasts) {
		list = append(list, x.stray.notice())
	}
	for _, o := range x.spared {
		if !within(o.last, 86400) {
			continue
		}
		if why := s.whyHurts(o.key, block.ScopeAll, sec); why != "" {
			list = append(list, sparedNotice(s.keys.prefix(o.key), o.since, why))
		}
	}
	return list
}

// spared has the last sources that were not blocked because that would hurt others.
type spared [16]struct {
	key         key
	since, last uint32
}

// add says whether a source is new among those of the last 24 hours.
func (s *spared) add(k key, now uint32) (isNew bool) {
	oldest := 0
	for i := range s {
		if x := &s[i]; x.key == k && x.since != 0 && x.last+86400 > now && x.last <= now+clockSlack {
			x.last = max(x.last, now)
			return false
		}
		if s[i].last < s[oldest].last {
			oldest = i
		}
	}
	x := &s[oldest]
	x.key, x.since, x.last = k, now, now
	return true
}

func sparedNotice(p netip.Prefix, since uint32, why string) Notice {
	who := p.String()
	if p.IsSingleIP() {
		who = p.Addr().String()
	}
	return Notice{
		Key:   "share " + p.String(),
		Since: when(since),
		Text:  fmt.Sprintf("%s offends but is not blocked automatically: %s", who, why),
	}
}
