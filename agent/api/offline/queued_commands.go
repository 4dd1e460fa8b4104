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
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// While the agent is unreachable, mxshieldctl queues its changes in the state directory. Each command writes one file,
// named order-TIME-PID.json, with one JSON object on each line:
//
//	{"time":"2026-11-22T12:00:00Z","who":"alice","do":"allow","prefixes":["192.0.2.7/32"]}
//
// The agent reads the files with Orders, applies them oldest first, and removes them.

// An Order is a block, unblock, allow or disallow that was requested while the agent was unreachable, and is queued for
// its next start. A command writes one Order for each group of prefixes that get the same change.
type Order struct {
	Time     time.Time      `json:"time"` // when the command was run
	Who      string         `json:"who"`  // user who ran the command
	Do       Action         `json:"do"`   // change to apply to the prefixes
	Prefixes []netip.Prefix `json:"prefixes"`
	// Until is the expiry of a block or allow; zero means never. For an unblock, it is the end of the grace period,
	// during which the prefixes are not blocked automatically.
	Until  time.Time   `json:"until,omitzero"`
	Reason string      `json:"reason,omitempty"`
	Scope  block.Scope `json:"scope,omitzero"` // ports that a block covers; zero means all

	Imported bool `json:"imported,omitempty"` // whether the command was `import`
	Original
}

// Original holds what an imported entry keeps from its export. The fields are those of control.Order.
type Original struct {
	By      string      `json:"by,omitempty"`
	Since   time.Time   `json:"since,omitzero"`
	Cause   block.Cause `json:"cause,omitzero"` // set only for an automatic block
	Stamp   block.Stamp `json:"stamp,omitzero"`
	Hits    uint32      `json:"hits,omitempty"`
	List    uint16      `json:"list,omitempty"`
	Summary []byte      `json:"summary,omitempty"`
}

// Action is the kind of a queued manual change, such as "block" or "unblock". The audit history uses the same names.
type Action string

// These are the kinds of manual changes that can be queued for the agent.
const (
	Block    Action = "block"
	Unblock  Action = "unblock"
	Allow    Action = "allow"
	Disallow Action = "disallow"
)

var kindByAction = map[Action]block.Kind{
	Block:    block.Block,
	Unblock:  block.Clear,
	Allow:    block.Allow,
	Disallow: block.Disallow,
}

// IsAutomatic reports whether o restores an automatic block.
func (o *Order) IsAutomatic() bool { return o.Do == Block && o.Cause != block.NoCause }

// Entry returns the block table entry that applies the queued change to p, which must be one of o.Prefixes.
func (o *Order) Entry(p netip.Prefix) block.Entry {
	e := block.Entry{Prefix: p, Kind: kindByAction[o.Do], Since: o.Since, Until: o.Until, Reason: o.Reason}
	if o.IsAutomatic() {
		e.Cause = o.Cause
		e.Scope = o.Scope
		e.Stamp = o.Stamp
		e.Hits = o.Hits
		e.List = o.List
		e.Grounds = block.Grounds(o.Summary)
		return e
	}

	e.By = cmp.Or(o.By, o.Who)
	switch o.Do {
	case Block:
		e.Cause = block.Manual
		e.Scope = cmp.Or(o.Scope, block.Manual.Scope())
	case Allow:
		e.Cause = block.Manual
	}
	if o.Imported {
		e.MarkImported()
	}
	return e
}

// applyTo applies the change to p in the in-memory block table.
func (o *Order) applyTo(table *block.Table, p netip.Prefix) (block.Result, error) {
	if o.IsAutomatic() {
		return table.Restore(o.Entry(p), o.Time)
	}
	return table.Apply(o.Entry(p), o.Time)
}

const (
	orderFilePrefix      = "order-"
	orderFileSuffix      = ".json"
	quarantineFilePrefix = "damaged-"
	maxOrderFileBytes    = 128 << 20 // the size of the largest bulk request
)

// saveOrders writes queued manual changes, which must all have the same time, to one file in dir. The write is atomic,
// so the agent never reads a partial file.
func saveOrders(dir string, orders []Order) error {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	for i := range orders {
		if err := encoder.Encode(&orders[i]); err != nil {
			return err
		}
	}

	// The zero-padded timestamp makes the file names sort chronologically.
	name := fmt.Sprintf("%s%019d-%d%s", orderFilePrefix, orders[0].Time.UnixNano(), os.Getpid(), orderFileSuffix)
	if err := writeDurably(dir, name, text.Bytes()); err != nil {
		advice := "unblocks and allowlist entries last only until the agent starts; " +
			"free some space in " + dir + " or start the agent, then run the command again"
		return hint.New(advice, "cannot queue the command for the agent: %w", err)
	}
	return nil
}

// writeDurably creates a file in dir atomically, and syncs it to disk.
func writeDurably(dir, name string, data []byte) error {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	path := filepath.Join(dir, name)
	err := renameio.WriteFile(path, data, 0o640, renameio.WithTempDir(dir), renameio.IgnoreUmask())
	if err != nil {
		return err
	}

	// Make the directory entry durable too, if the directory can be opened.
	if d, err := os.Open(dir); err == nil {
		return errors.Join(d.Sync(), d.Close())
	}
	return nil
}

// OrderFile is a file of manual changes that the agent has not yet applied.
type OrderFile struct {
	Orders []Order
	Path   string
	Err    error // why the file is unusable; nil if its changes can be applied
}

// Orders reads the files in the state directory dir that hold manual changes queued for the agent, oldest first.
func Orders(dir string) ([]OrderFile, error) {
	entries, err := os.ReadDir(dir) // ReadDir sorts by file name, which contains the creation time.
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list queued commands: %w", err)
	}

	var files []OrderFile
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), orderFilePrefix) || !strings.HasSuffix(entry.Name(), orderFileSuffix) {
			continue
		}

		file := OrderFile{Path: filepath.Join(dir, entry.Name())}
		file.Err = file.read()
		if errors.Is(file.Err, fs.ErrNotExist) {
			continue // The agent has just applied and removed the file.
		}
		files = append(files, file)
	}
	return files, nil
}

// read fills f.Orders from the file. A file without any order is corrupt.
func (f *OrderFile) read() error {
	info, err := os.Lstat(f.Path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() || info.Size() > maxOrderFileBytes {
		return errors.New("not a regular file, or too large")
	}

	file, err := os.Open(f.Path)
	if err != nil {
		return err
	}
	defer file.Close()

	decoder := json.NewDecoder(bufio.NewReader(file))
	for {
		var order Order
		err := decoder.Decode(&order)
		switch {
		case errors.Is(err, io.EOF) && len(f.Orders) > 0:
			return nil
		case err != nil:
			return fmt.Errorf("the file is corrupt: %w", err)
		case !order.isValid():
			return errors.New("the file is corrupt or was written by a newer version")
		}
		f.Orders = append(f.Orders, order)
	}
}

// isValid reports whether o is complete and has an action that this release knows.
func (o *Order) isValid() bool {
	isMalformed := func(p netip.Prefix) bool { return !p.IsValid() || p != p.Masked() }
	hasValidPrefixes := len(o.Prefixes) > 0 && !slices.ContainsFunc(o.Prefixes, isMalformed)
	return hasValidPrefixes && kindByAction[o.Do] != 0 && !o.Time.IsZero()
}

// Remove deletes the file. Call it after its changes have been applied or rejected.
func (f *OrderFile) Remove() error { return os.Remove(f.Path) }

// Quarantine renames a corrupt file so that an operator can inspect it and the agent does not read it again. It returns
// the new path.
func (f *OrderFile) Quarantine() (string, error) {
	newPath := filepath.Join(filepath.Dir(f.Path), quarantineFilePrefix+filepath.Base(f.Path))
	return newPath, os.Rename(f.Path, newPath)
}
