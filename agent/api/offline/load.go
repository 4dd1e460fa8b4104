package offline

import (
	"errors"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// This file builds block tables from the state file, the feeds, the kernel's rules and the queued changes.
//
// Loading a million entries takes seconds, but most requests concern a few prefixes. Such a request gets a partial
// table, which has only what can affect those prefixes. Open reads the state file once to index it, so that each
// partial table takes only a few pages of the file.

// loadedState holds what an Agent has read so far.
type loadedState struct {
	index   *store.EntryIndex // nil if there is no state file
	summary stateSummary
	feeds   []block.FeedList

	whole   *block.Table // nil until a request needs it
	partial []partialTable
	cost    int // what the partial tables have cost; see maxPartialCost
}

// A partialTable is valid for the given prefixes and for those inside them.
type partialTable struct {
	*block.Table
	prefixes []netip.Prefix
}

// covers reports whether the table is valid for all of the prefixes.
func (t partialTable) covers(prefixes []netip.Prefix) bool {
	for _, p := range prefixes {
		containsP := func(outer netip.Prefix) bool { return outer.Bits() <= p.Bits() && outer.Contains(p.Addr()) }
		if !slices.ContainsFunc(t.prefixes, containsP) {
			return false
		}
	}
	return true
}

// A command with many requests gets the whole table as soon as its partial tables have cost about as much. The unit of
// cost is one search of the index for a prefix.
const (
	maxPartialCost = 256
	entriesPerCost = 2000 // number of entries or queued changes that take as long to load as one search
)

// tableFor returns a table that is valid for the given prefixes and for those inside them.
func (a *Agent) tableFor(prefixes ...netip.Prefix) *block.Table {
	loaded := &a.loaded
	if loaded.whole != nil || len(prefixes) > maxPartialCost {
		return a.wholeTable()
	}
	for _, table := range loaded.partial {
		if table.covers(prefixes) {
			return table.Table
		}
	}

	loaded.cost += len(prefixes)
	selected := selectPrefixes(prefixes)
	if loaded.cost > maxPartialCost || selected.isEverything() || !loaded.summary.admitsAllPeerBlocks(a.now()) {
		return a.wholeTable()
	}

	table := a.newTable()
	count := 0
	if a.state != nil {
		err := loaded.index.Entries(selected.regions, func(e block.Entry) {
			_, _ = table.Load(e) // Skip invalid entries, as the agent would.
			count++
		})
		if err != nil { // the file is corrupt or has changed
			return a.wholeTable()
		}
	}
	count += a.completeTable(table, selected)

	loaded.cost += count / entriesPerCost
	loaded.partial = append(loaded.partial, partialTable{table, slices.Clone(prefixes)})
	return table
}

// tableForChange is like tableFor, for a caller that changes the prefixes. It discards the other partial tables, which
// would lack the change.
func (a *Agent) tableForChange(prefixes []netip.Prefix, addsBlocks bool) *block.Table {
	if addsBlocks && a.loaded.whole == nil && !a.loaded.summary.hasRoomFor(a.PendingChanges()+len(prefixes)) {
		return a.wholeTable() // only that can count the blocks in force
	}

	table := a.tableFor(prefixes...)
	a.loaded.partial = slices.DeleteFunc(a.loaded.partial, func(t partialTable) bool { return t.Table != table })
	return table
}

// wholeTable returns a table that has all entries.
func (a *Agent) wholeTable() *block.Table {
	if a.loaded.whole != nil {
		return a.loaded.whole
	}
	a.loaded.index = nil
	a.loaded.partial = nil

	table := a.newTable()
	if a.state != nil {
		a.readState(func() error {
			table = a.newTable()
			return a.state.Entries(func(e block.Entry) {
				a.addToSummary(&e)
				_, _ = table.Load(e) // Skip invalid entries, as the agent would.
			})
		})
	}
	a.completeTable(table, selectEverything())
	a.loaded.whole = table
	return table
}

// A selection tells which entries, rules and queued changes a table needs.
type selection struct {
	prefixes []netip.Prefix
	regions  []block.Region // those of the prefixes
}

func selectEverything() selection { return selection{regions: []block.Region{block.Everywhere}} }

func selectPrefixes(prefixes []netip.Prefix) selection {
	s := selection{prefixes: prefixes}
	for _, p := range prefixes {
		s.regions = append(s.regions, block.RegionOf(p))
	}
	return s
}

func (s selection) isEverything() bool { return slices.Contains(s.regions, block.Everywhere) }

func (s selection) includes(p netip.Prefix) bool {
	return slices.ContainsFunc(s.regions, block.RegionOf(p).Overlaps)
}

// indexState creates the index and the summary of the state file.
func (a *Agent) indexState() {
	a.readState(func() (err error) {
		a.loaded.index, err = a.state.IndexEntries(a.addToSummary)
		return err
	})
}

// maxReadAttempts limits how often the state file is read again because it changed during the read, which happens when
// an agent starts or resumes.
const maxReadAttempts = 5

// readState calls read, which must pass all entries of the state file to addToSummary, and records its error.
func (a *Agent) readState(read func() error) {
	var err error
	for range maxReadAttempts {
		a.loaded.summary = stateSummary{origins: map[string]*originSummary{}}
		err = read()
		if !errors.Is(err, store.ErrConcurrentWrite) {
			break
		}
	}

	if err != nil {
		a.Trouble = err
	}
	a.Saved = a.state.ModTime()
}

// readFeeds reads the saved feeds (external blocklists) that have not expired. It records an error in a.Trouble, unless
// that holds one already.
func (a *Agent) readFeeds() {
	table := a.newTable() // rejects the feeds that exceed a limit
	files, _ := filepath.Glob(filepath.Join(a.stateDir, store.FeedDir, "*"+store.FeedSuffix))
	for _, path := range files {
		list, err := store.ReadFeed(path)
		if err == nil && !isExpired(list.Until, a.now()) {
			err = table.LoadFeed(list)
		}
		if err != nil && a.Trouble == nil {
			a.Trouble = err
		}
	}
	a.loaded.feeds = table.FeedLists()
}

// newTable returns an empty block table.
func (a *Agent) newTable() *block.Table {
	opts := block.Options{Origin: a.node}
	if a.kernel != nil { // a nil pointer would make a Sink that is not nil
		opts.Sink = a.kernel
	}
	return block.New(opts)
}

// completeTable adds the feeds, and the selected rules of the kernel and queued changes, to a table that has entries of
// the state file. It returns the number of all queued changes.
func (a *Agent) completeTable(table *block.Table, selected selection) (queued int) {
	table.SetRejectingLists(a.loaded.summary.rejectingLists, a.now())
	for _, list := range a.loaded.feeds {
		_ = table.LoadFeed(list) // readFeeds has checked it
	}
	if a.kernel != nil {
		a.loadKernelOnlyBlocks(table, selected)
	}
	return a.replayPendingOrders(table, selected)
}

// loadKernelOnlyBlocks adds the selected blocks that are in the BPF maps but not in the state file.
func (a *Agent) loadKernelOnlyBlocks(table *block.Table, selected selection) {
	now := a.now()
	a.kernel.forEachDropRule(selected, now, func(r bpf.Rule) {
		if table.Decide(r.Prefix, now).Rule == block.RuleNone {
			_, _ = table.Load(a.kernelOnlyEntry(r))
		}
	})
}

// kernelOnlyEntry returns an entry for a block that is in the BPF maps but not in the state file. Its cause is unknown,
// so it is presented as a manual block.
func (a *Agent) kernelOnlyEntry(r bpf.Rule) block.Entry {
	since := a.now()
	return block.Entry{
		Origin: kernelOrigin,
		Prefix: r.Prefix,
		Kind:   block.Block,
		Cause:  block.Manual,
		// The scope must be valid for a block, which closes at least the MX ports.
		Scope:  max(block.ScopeMX, block.Scope(r.Scope)&block.ScopeAll),
		Since:  since,
		Until:  r.Until,
		Stamp:  block.StampAt(since),
		Reason: "the eBPF filter drops its packets, but the state file has no record of the reason",
	}
}

// replayPendingOrders applies the selected manual changes that are queued for the agent's next start to the table. It
// does not write to the BPF maps, which already reflect those changes. It returns the number of all queued changes.
func (a *Agent) replayPendingOrders(table *block.Table, selected selection) (queued int) {
	if a.kernel != nil {
		a.kernel.replaying = true
		defer func() { a.kernel.replaying = false }()
	}

	table.FinishLoading(a.now())
	a.loaded.summary.advanceClock(table, a.now())

	files, _ := Orders(a.stateDir) // On error, continue without the queued changes.
	for _, file := range files {
		if file.Err != nil {
			continue
		}
		for _, order := range file.Orders {
			queued += len(order.Prefixes)
			for _, p := range order.Prefixes {
				if selected.includes(p) {
					_, _ = order.applyTo(table, p)
				}
			}
		}
	}
	return queued
}
