package offline

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
)

// An Order is what a person changed while no agent answered. What one command changed is a file of JSON values in the folder of the state
// file, with an Order for all prefixes that are treated alike.
type Order struct {
	Time     time.Time      `json:"time"`
	Who      string         `json:"who"`
	Do       Do             `json:"do"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Until    time.Time      `json:"until,omitzero"` // of a block or allow, zero: no end; of an unblock, the end of its hold
	Reason   string         `json:"reason,omitempty"`
	Scope    block.Scope    `json:"scope,omitzero"` // of a block; none: all ports
}

// Do is what an order asks for, as the history calls it.
type Do string

// What can be ordered.
const (
	Block    Do = "block"
	Unblock  Do = "unblock"
	Allow    Do = "allow"
	Disallow Do = "disallow"
)

var kinds = map[Do]block.Kind{Block: block.Block, Unblock: block.Clear, Allow: block.Allow, Disallow: block.Disallow}

// Entry is what the order says about one of its prefixes.
func (o *Order) Entry(p netip.Prefix) block.Entry {
	e := block.Entry{Prefix: p, Kind: kinds[o.Do], Until: o.Until, Reason: o.Reason}
	switch o.Do {
	case Block:
		e.Cause, e.Scope = block.Manual, cmp.Or(o.Scope, block.Manual.Scope())
	case Allow:
		e.Cause = block.Manual
	}
	return e
}

const (
	orderPrefix  = "order-"
	orderSuffix  = ".json"
	damagedStart = "damaged-"
	maxOrder     = 64 << 20 // bytes: 200,000 prefixes, each with a reason of its own
)

// save puts orders of the same time on disk, in one step: an agent never sees half of them.
func save(dir string, orders []Order) error {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return notKept(dir, err)
	}
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	for i := range orders {
		if err := e.Encode(&orders[i]); err != nil {
			return err
		}
	}
	// The names sort by time.
	name := fmt.Sprintf("%s%019d-%d%s", orderPrefix, orders[0].Time.UnixNano(), os.Getpid(), orderSuffix)
	f, err := renameio.NewPendingFile(filepath.Join(dir, name), renameio.WithTempDir(dir), renameio.WithStaticPermissions(0o640))
	if err != nil {
		return notKept(dir, err)
	}
	defer f.Cleanup()
	if _, err = f.Write(text.Bytes()); err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if d, oerr := os.Open(dir); err == nil && oerr == nil {
		err = errors.Join(d.Sync(), d.Close()) // the new name too
	}
	if err != nil {
		return notKept(dir, err)
	}
	return nil
}

// notKept says what became of an order that the disk does not take.
func notKept(dir string, err error) error {
	return hint.New("whom you let in gets in until the agent starts; make room in "+dir+", or start the agent, and give the command again",
		"keep the order for the agent: %w", err)
}

// Waiting is a file of orders that no agent has carried out.
type Waiting struct {
	Orders []Order
	Path   string
	Err    error // what is wrong with the file; nil: the orders can be carried out
}

// Orders returns what waits in the folder of the state file, the oldest first.
func Orders(dir string) ([]Waiting, error) {
	entries, err := os.ReadDir(dir) // sorted
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("look for orders: %w", err)
	}
	var list []Waiting
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), orderPrefix) || !strings.HasSuffix(e.Name(), orderSuffix) {
			continue
		}
		w := Waiting{Path: filepath.Join(dir, e.Name())}
		if w.Err = w.read(); errors.Is(w.Err, fs.ErrNotExist) {
			continue // carried out in this moment
		}
		list = append(list, w)
	}
	return list, nil
}

func (w *Waiting) read() error {
	if fi, err := os.Lstat(w.Path); err != nil {
		return err
	} else if !fi.Mode().IsRegular() || fi.Size() > maxOrder {
		return errors.New("this is no order")
	}
	f, err := os.Open(w.Path)
	if err != nil {
		return err
	}
	defer f.Close()
	for d := json.NewDecoder(bufio.NewReader(f)); ; {
		var o Order
		err := d.Decode(&o)
		switch {
		case errors.Is(err, io.EOF) && len(w.Orders) > 0:
			return nil
		case err != nil:
			return fmt.Errorf("the file is damaged: %w", err)
		case !o.good():
			return errors.New("the file is damaged, or of a newer version")
		}
		w.Orders = append(w.Orders, o)
	}
}

func (o *Order) good() bool {
	return kinds[o.Do] != 0 && !o.Time.IsZero() && len(o.Prefixes) > 0 &&
		!slices.ContainsFunc(o.Prefixes, func(p netip.Prefix) bool { return !p.IsValid() || p != p.Masked() })
}

// Forget removes orders that have been carried out, or refused.
func (w *Waiting) Forget() error { return os.Remove(w.Path) }

// SetAside names a damaged file anew, so that people can look at it and no agent does again. It returns the new path.
func (w *Waiting) SetAside() (string, error) {
	aside := filepath.Join(filepath.Dir(w.Path), damagedStart+filepath.Base(w.Path))
	return aside, os.Rename(w.Path, aside)
}
