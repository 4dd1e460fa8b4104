package dispatch

import (
	"crypto/hmac"
	"crypto/sha256"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// loginMarks makes the marks by which the members of a cluster know a login.
type loginMarks struct {
	core *pipeline.Pipeline
	key  atomic.Pointer[[]byte]
}

// newLoginMarks returns nil if there is no cluster.
func newLoginMarks(core *pipeline.Pipeline) *loginMarks {
	if core.Config.Cluster == nil {
		return nil
	}
	m := &loginMarks{core: core}
	m.refresh()
	return m
}

// refresh reads the cluster's key, which may have changed.
func (m *loginMarks) refresh() {
	if m == nil {
		return
	}
	var key []byte // a cluster without a key stays on this host
	if file := m.core.Config.Cluster.KeyFile; file != "" {
		keys, err := gossip.DeriveKeys(file, "login names")
		if err != nil {
			return // the last one still is as good as any
		}
		key = keys[0]
	}
	m.key.Store(&key)
}

func (m *loginMarks) of(login string) (mark accounts.Mark) {
	key := m.key.Load()
	if key == nil {
		return mark
	}
	h := hmac.New(sha256.New, *key)
	h.Write([]byte(login))
	copy(mark[:], h.Sum(nil))
	return mark
}

// Guessed and HeardGuessed exchange with the other members which logins are tried from many addresses.
func (d *Office) Guessed() (list []replica.Guessed) {
	for _, t := range d.Accounts.Tell(d.Steady(time.Now())) {
		list = append(list, replica.Guessed{Mark: t.Mark, Sources: t.Sources})
	}
	return list
}

func (d *Office) HeardGuessed(member string, list []replica.Guessed) {
	tried := make([]accounts.Tried, 0, len(list))
	for _, g := range list {
		tried = append(tried, accounts.Tried{Mark: g.Mark, Sources: g.Sources})
	}
	d.Accounts.Heard(member, tried, d.Steady(time.Now()))
}

// TickAccounts is called once a minute.
func (d *Office) TickAccounts(now time.Time) {
	d.marks.refresh()
	for _, name := range d.Table.Suspended() {
		d.Accounts.Heard(name, nil, now)
	}
	d.Accounts.Tick(now)
}
