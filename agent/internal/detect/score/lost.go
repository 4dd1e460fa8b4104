package score

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// lostRecipients notices that many recipients are refused who got mail lately: the fault is likely ours.
type lostRecipients struct {
	span    uint32          // the number of the present ten minutes since 1970
	who     sketch.Hashes64 // those who are refused in it
	hits    int             // how often they were
	refused int             // how often anybody was
	told    uint32          // when this was last a notice
}

const (
	lostSpan  = 600 // seconds
	lostMany  = 16  // recipients
	lostShare = 5   // of all refusals one in so many must be of such a recipient. Of made-up recipients one in twenty seems to be
)

// refuse notes the refusal of a recipient, and whether he got mail lately. It says whether there is something new to tell.
func (x *lostRecipients) refuse(who uint64, gotMail bool, at uint32) (news bool) {
	if span := at / lostSpan; span != x.span {
		*x = lostRecipients{span: span, told: x.told}
	}
	x.refused++
	if !gotMail {
		return false
	}
	x.hits++
	x.who.Add(who)
	if x.who.Len() < lostMany || x.hits*lostShare < x.refused {
		return false
	}
	news = x.told+3600 < at || x.told > at+clockSlack // the clock was wrong
	x.told = at
	return news
}

func (x *lostRecipients) notice() Notice {
	return Notice{Key: "lost recipients", Since: when(x.told), Text: "recipients who got mail here in the last weeks are refused, or are traps now: are the user database, the list of domains and the traps right? It counts against nobody"}
}

// strayDomain is a domain that several known senders want to reach through this host, which does not relay to it. Only known senders
// count, so that no stranger can cause the notice.
type strayDomain struct {
	domain  uint32 // hash
	since   uint32
	last    uint32
	senders sketch.Hashes64
}

const (
	straySenders = 3     // from so many on it is a notice
	strayLasts   = 86400 // seconds after the last of them that it is one
)

// refuse notes that a known sender was refused, and says whether there is something new to tell.
func (x *strayDomain) refuse(domain uint32, sender uint64, at uint32) (news bool) {
	if x.domain != domain {
		if x.last+strayLasts > at && x.last <= at+clockSlack && (x.certain() || x.last+queuePause > at) {
			return false // the other domain is not done with
		}
		*x = strayDomain{domain: domain, since: at}
	}
	before := x.certain()
	x.last = at
	x.senders.Add(sender)
	return x.certain() && !before
}

func (x *strayDomain) certain() bool { return x.senders.Len() >= straySenders }

func (x *strayDomain) notice() Notice {
	return Notice{Key: fmt.Sprintf("stray %08x", x.domain), Since: when(x.since), Text: fmt.Sprintf("known senders are refused because this host does not relay to one and the same domain (since %s; look for relay in the log): either its mail is to be taken here, or its MX record still names this host. It counts against nobody", when(x.since).Format("2006-01-02 15:04 MST"))}
}
