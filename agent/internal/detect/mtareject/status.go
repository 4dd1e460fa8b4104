package mtareject

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// failures are refusals that no answer of the list confirms.
type failures struct {
	last           int64   // when the log last showed an error of the list as a refusal
	denied, agreed float32 // answers that did not confirm a refusal, and those that did
}

// Failed takes in that the mail server refused a client because of an error of a list.
func (b *Tracker) Failed(name string, at time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if l := b.listLocked(name); l != nil {
		l.last = max(l.last, at.Unix())
		l.failed.last = max(l.failed.last, at.Unix())
	}
}

// Status is what people must know of a list by which the mail server refuses.
type Status struct {
	dnslist.ZoneStatus
	Blocks  bool   // whom it names may be blocked
	Why     string // why not, if it works
	Trouble string // why nobody can confirm its refusals
	Cure    string
}

const (
	failedFor  = time.Hour // how long a failure is told after its last line
	mostDenied = 10        // answers that do not confirm a refusal, by chance: the source was delisted, or the mail server remembers longer
)

// Why says by which list the mail server has refused a source lately, or "".
func (b *Tracker) Why(a netip.Addr) string {
	b.mu.Lock()
	s := b.sources.get(a.Unmap())
	if s == nil || s.sessions == 0 {
		b.mu.Unlock()
		return ""
	}
	n, name, zone := s.sessions, s.list.Name, s.list.Zone
	b.mu.Unlock()
	words := fmt.Sprintf("the mail server refused it by %s in %s", name, hint.Count(int(n), "session", "sessions"))
	for _, l := range b.Status() {
		if l.Zone == zone && l.Trouble != "" {
			words += ", but nobody can confirm that it is listed: " + l.Trouble
		}
	}
	return words
}

// Status returns the lists in use.
func (b *Tracker) Status() (all []Status) {
	zones := map[string]dnslist.ZoneStatus{}
	for _, z := range b.engine.Status().Zones {
		zones[z.Zone] = z
	}
	now := b.o.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.inUseLocked() {
		s := Status{ZoneStatus: zones[l.Zone]}
		s.Zone = l.Name
		f, v4 := &l.failed, s.IPv4
		switch {
		case now.Unix()-f.last < int64(failedFor/time.Second):
			s.Trouble = "the list answers the mail server with an error, and the mail server refuses everybody for it"
			s.Cure = fmt.Sprintf("let it ask through a resolver of your own, and let only real listings count, in Postfix with reject_rbl_client %s=127.0.0.[2..11]", l.Name)
		case l.NoKey():
			s.Trouble, s.Cure = "only the mail server knows the key", "name the list and its key_file under dns.lists"
		case v4.State == dnslist.Suspended:
			s.Trouble, s.Cure = v4.Reason, v4.Hint
		case f.denied >= mostDenied && f.denied > f.agreed:
			s.Trouble, s.Cure = "the list does not name them when mxshield asks", "let both ask the same resolver (dns.resolvers)"
		case l.leaks():
			s.Why = "the mail server takes mail of sources that it refuses by this list, for other recipients perhaps"
		default:
			s.Blocks = l.wasOK
		}
		all = append(all, s)
	}
	return all
}
