package abusereport

import (
	"encoding/json"
	"net/netip"
	"strings"
	"sync"
	"time"
)

// Sent is a mail that an abuse desk got.
type Sent struct {
	Source netip.Addr `json:"source"`
	To     string     `json:"to"`
	Time   time.Time  `json:"time"`
}

// Bounds of mails. A desk that gets more than it reads throws all of them away.
const (
	perNetwork = 24 * time.Hour
	MostMails  = 50 // a day, to all desks together
	MostToOne  = 10 // a day: whoever has many networks can name somebody else as their contact
)

// Diary knows which networks were reported in the last day. Its methods may be called at the same time.
type Diary struct {
	mu    sync.Mutex
	sent  map[netip.Prefix]Sent
	dirty bool
}

// NewDiary returns a diary. saved is what Save returned before the restart.
func NewDiary(saved []byte) *Diary {
	d := &Diary{}
	if json.Unmarshal(saved, &d.sent) != nil || d.sent == nil {
		d.sent = map[netip.Prefix]Sent{}
	}
	return d
}

// Full is why a mail must wait.
type Full struct {
	Last Sent // the mail that the network got in the last day, if it is that
	To   int  // how many mails the desk got
	All  int  // how many mails all desks got
}

// Full says why a mail may not go out now. It returns nil if it may.
func (d *Diary) Full(s Sent) *Full {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.fullLocked(s)
}

func (d *Diary) fullLocked(s Sent) *Full {
	d.tidyLocked(s.Time)
	f := &Full{Last: d.sent[Network(s.Source)], All: len(d.sent)}
	for _, x := range d.sent {
		if strings.EqualFold(x.To, s.To) {
			f.To++
		}
	}
	if f.Last.Time.IsZero() && f.To < MostToOne && f.All < MostMails {
		return nil
	}
	return f
}

// Note takes a place for a mail, before it is sent: two requests at one time must not both send one. It returns why there is none.
func (d *Diary) Note(s Sent) *Full {
	d.mu.Lock()
	defer d.mu.Unlock()
	if f := d.fullLocked(s); f != nil {
		return f
	}
	d.sent[Network(s.Source)], d.dirty = s, true
	return nil
}

// Forget gives back the place of a mail that no mail server took.
func (d *Diary) Forget(a netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.sent, Network(a))
	d.dirty = true
}

// tidyLocked forgets mails after a day. One from the time to come was sent while the clock was wrong.
func (d *Diary) tidyLocked(now time.Time) {
	for p, s := range d.sent {
		if s.Time.After(now) {
			s.Time = now
			d.sent[p], d.dirty = s, true
		} else if now.Sub(s.Time) >= perNetwork {
			delete(d.sent, p)
		}
	}
}

// Save returns what is to be kept over a restart, if it has changed since the last call.
func (d *Diary) Save() ([]byte, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.dirty {
		return nil, false
	}
	d.dirty = false
	b, err := json.Marshal(d.sent)
	return b, err == nil
}
