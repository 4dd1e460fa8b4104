package offline

import (
	"errors"
	"io/fs"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// kernel is the pinned tables, as the Sink of a block table. A nil one drops nothing.
type kernel struct {
	maps *bpf.Pinned
	told bool // what the table says now has been said before
}

func openKernel(pins string) (*kernel, error) {
	p, err := bpf.OpenPinned(pins)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &kernel{maps: p}, nil
}

// errAgent is why a block is not in the kernel: the agent is the single writer of its tables.
var errAgent = errors.New("the agent tells it when it starts")

// Set makes holes. What should be dropped must be so already.
func (k *kernel) Set(p netip.Prefix, scope uint8, until time.Time) error {
	if k.told {
		return nil
	}
	if scope == 0 {
		return k.maps.Pass(p, until)
	}
	if r, found, err := k.maps.Lookup(p); err != nil || !found || r.Scope == 0 || over(r.Until, time.Now()) {
		return errAgent
	}
	return nil
}

// Remove ends what is dropped.
func (k *kernel) Remove(p netip.Prefix) error {
	if k.told {
		return nil
	}
	return k.maps.End(p)
}

// over says whether an end has come; the zero time is no end.
func over(until, now time.Time) bool { return !until.IsZero() && !until.After(now) }

func (k *kernel) lookup(p netip.Prefix) (bpf.Rule, bool) {
	if k == nil {
		return bpf.Rule{}, false
	}
	r, found, err := k.maps.Lookup(p)
	return r, found && err == nil
}

// eachDrop calls f for everything that the tables drop.
func (k *kernel) eachDrop(now time.Time, f func(bpf.Rule)) {
	_ = k.maps.Each(func(r bpf.Rule) bool { // what can be read is worth having
		if r.Scope != 0 && !over(r.Until, now) {
			f(r)
		}
		return true
	})
}

// dropped counts them; 0 if the programs sit nowhere.
func (k *kernel) dropped(now time.Time) (n int) {
	if k == nil {
		return 0
	}
	if on, err := k.maps.Attachments(); err == nil && len(on) == 0 {
		return 0
	}
	k.eachDrop(now, func(bpf.Rule) { n++ })
	return n
}

// Dropped says how many sources the kernel drops now, by the tables under pins.
func Dropped(pins string) (int, error) {
	k, err := openKernel(pins)
	if err != nil || k == nil {
		return 0, err
	}
	defer k.maps.Close()
	return k.dropped(time.Now()), nil
}
