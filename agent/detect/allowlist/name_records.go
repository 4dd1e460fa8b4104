package allowlist

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/wake"
)

// This file stores the DNS-based entries that operators add and remove on any node of the cluster.
//
// For each rule, a node's latest addition and its latest removal are kept. The newest of all these records decides,
// even if it has expired. Records that the block table would ignore, such as those of a suspended peer, are stored but
// do not decide. All nodes thus end up with the same records, in any order of arrival.

const (
	nameRecordKeyPrefix = "name/"      // prefix of the state file keys of NameRecords
	nameOwnerKey        = "name-owner" // state file key of the name that this node had when it saved them

	// Removed and expired entries are kept, so that a node that was down cannot bring them back. Beyond
	// keptNameRecords, the oldest of them are pruned.
	keptNameRecords = 4096
	// MaxNameRecords is the number of records at which further additions are rejected, wherever they come from.
	MaxNameRecords = 2 * keptNameRecords

	maxNodeNameLen = 255
	maxAuthorLen   = 500
	maxReasonLen   = 500
)

// ErrTooManyNames is returned for an addition that would exceed MaxNameRecords.
var ErrTooManyNames = fmt.Errorf("too many DNS-based allowlist entries are stored (maximum %d)", MaxNameRecords)

// A NameRecord says that an operator has added or removed a DNS-based entry. It is stored and sent to peers as JSON.
type NameRecord struct {
	Rule      string      `json:"rule"`   // such as spf:example.org
	Origin    string      `json:"origin"` // node on which the operator made the change
	IsRemoval bool        `json:"remove,omitempty"`
	Stamp     block.Stamp `json:"stamp"`
	WasLocal  bool        `json:"was_local,omitempty"` // the addition was migrated, and had applied only to its node

	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"` // zero if the entry does not expire
}

// Key identifies the record that a newer one replaces. The removals of a rule sort before its additions, so that a peer
// that receives the records in this order never applies a removed entry.
func (r NameRecord) Key() string {
	if r.IsRemoval {
		return r.Rule + " - " + r.Origin
	}
	return r.Rule + " = " + r.Origin
}

// Compare orders two records of a rule by age. It breaks ties in the same way on all nodes. It ignores the author and
// the reason, so that a peer's copy does not replace one from which a login name was erased.
func (r NameRecord) Compare(other NameRecord) int {
	if r.Stamp != other.Stamp {
		return cmp.Compare(r.Stamp, other.Stamp)
	}
	return cmp.Or(
		strings.Compare(r.Key(), other.Key()),
		r.Until.Compare(other.Until),
		r.Since.Compare(other.Since),
	)
}

// AddsTo reports whether r replaces another version of the record.
func (r NameRecord) AddsTo(other NameRecord) bool { return r.Compare(other) > 0 }

func (r *NameRecord) isActive(now time.Time) bool {
	return !r.IsRemoval && (r.Until.IsZero() || now.Before(r.Until))
}

// outlasts reports whether the addition r ends later than other.
func (r *NameRecord) outlasts(other *NameRecord) bool {
	return !other.Until.IsZero() && r.isActive(other.Until)
}

func (r *NameRecord) validate() error {
	allow, err := config.ParseDNSAllow(r.Rule)
	switch {
	case err != nil:
		return err
	case allow.Rule != r.Rule:
		return errors.New("the name is not in canonical form")
	case r.Origin == "" || len(r.Origin) > maxNodeNameLen:
		return errors.New("invalid node name")
	case r.Stamp == 0 || r.Stamp > math.MaxInt64:
		return errors.New("invalid timestamp")
	case r.By == "" || len(r.By) > maxAuthorLen:
		return fmt.Errorf("the author must have 1 to %d bytes", maxAuthorLen)
	case len(r.Reason) > maxReasonLen:
		return fmt.Errorf("the reason is longer than %d bytes", maxReasonLen)
	}

	if _, err := json.Marshal(r); err != nil {
		return errors.New("invalid time")
	}
	return nil
}

// NameRecords holds the NameRecords of all nodes, and saves them with each commit of the state file.
type NameRecords struct {
	// Imported signals that Import has stored records that the peers do not have yet.
	Imported wake.Signal

	node  string
	table *block.Table

	mu      sync.Mutex              // guards the fields below
	byRule  map[string][]NameRecord // a slice is never modified, so it can be read without the lock
	count   int                     // number of records
	version uint64                  // incremented with each new record
	unsaved map[string]*NameRecord  // by key; nil for a record that was deleted
}

func newNameRecords(node string, table *block.Table) *NameRecords {
	return &NameRecords{
		Imported: wake.New(),
		node:     node,
		table:    table,
		byRule:   map[string][]NameRecord{},
		unsaved:  map[string]*NameRecord{},
	}
}

// load restores the records from the state file.
func (n *NameRecords) load(saved map[string][]byte) {
	for _, encoded := range saved {
		var record NameRecord
		if json.Unmarshal(encoded, &record) == nil {
			_, _ = n.put(record, math.MaxInt) // a damaged record is skipped
		}
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.unsaved)
}

// adopt moves the records that this node has created under an earlier name to its current one, as the store does with
// the entries of the block table. The copies that peers have under the earlier name remain until they are cleared.
func (n *NameRecords) adopt(earlierName string) {
	if earlierName == n.node {
		return
	}

	isOwn := func(record NameRecord) bool { return record.Origin == earlierName }
	var own []NameRecord

	n.mu.Lock()
	for rule, records := range n.byRule {
		for _, record := range records {
			if isOwn(record) {
				own = append(own, record)
				n.unsaved[record.Key()] = nil
				n.count--
			}
		}
		n.byRule[rule] = slices.DeleteFunc(slices.Clone(records), isOwn)
	}
	n.mu.Unlock()

	for _, record := range own {
		record.Origin = n.node
		_, _ = n.put(record, math.MaxInt) // the record was valid when it was loaded
	}
}

// save passes the changes to the state writer.
func (n *NameRecords) save(put func(key string, value []byte)) {
	n.mu.Lock()
	unsaved := n.unsaved
	n.unsaved = map[string]*NameRecord{}
	n.mu.Unlock()

	if len(unsaved) > 0 {
		put(nameOwnerKey, []byte(n.node))
	}
	for key, record := range unsaved {
		var encoded []byte // nil deletes the key
		if record != nil {
			encoded, _ = json.Marshal(record) // validate has encoded it before
		}
		put(nameRecordKeyPrefix+key, encoded)
	}
}

// markAllUnsaved schedules all records to be saved again after the state file was recreated.
func (n *NameRecords) markAllUnsaved() error {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, records := range n.byRule {
		for _, record := range records {
			n.unsaved[record.Key()] = &record
		}
	}
	return nil
}

// Create stores an operator's change on this node. It sets the origin and the timestamp of the record.
func (n *NameRecords) Create(record NameRecord, now time.Time) error {
	limit := MaxNameRecords
	if record.IsRemoval {
		limit = math.MaxInt
	}

	_, err := n.put(n.stamped(record, now), limit)
	return err
}

// Import is like Create, but also notifies Imported.
func (n *NameRecords) Import(record NameRecord, now time.Time) error {
	if err := n.Create(record, now); err != nil {
		return err
	}
	n.Imported.Notify()
	return nil
}

// stamped returns the record as this node's newest one of its rule.
func (n *NameRecords) stamped(record NameRecord, now time.Time) NameRecord {
	record.Origin = n.node
	record.Stamp = n.table.NewStamp(now)

	// The table's clock has not observed a record that was in the future when it arrived or was loaded.
	for _, old := range n.recordsOf(record.Rule) {
		if old.Origin == n.node || !n.table.Ignores(old.Origin, old.Stamp, now) {
			record.Stamp = max(record.Stamp, old.Stamp+1)
		}
	}
	return record
}

// Merge stores a record from a peer, and reports whether it was new.
func (n *NameRecords) Merge(record NameRecord) (isNew bool, err error) {
	if record.IsRemoval { // each addition of a full store can be removed
		return n.put(record, 2*MaxNameRecords)
	}
	return n.put(record, MaxNameRecords)
}

// put stores a record unless the one with the same key is at least as new. It adds no key beyond limit.
func (n *NameRecords) put(record NameRecord, limit int) (isNew bool, err error) {
	if err := record.validate(); err != nil {
		return false, err
	}
	n.table.ObserveStamp(record.Origin, record.Stamp, time.Now())

	n.mu.Lock()
	defer n.mu.Unlock()

	records := slices.Clone(n.byRule[record.Rule])
	i := slices.IndexFunc(records, func(old NameRecord) bool {
		return old.Origin == record.Origin && old.IsRemoval == record.IsRemoval
	})
	switch {
	case i >= 0 && record.Compare(records[i]) <= 0:
		return false, nil
	case i >= 0:
		records[i] = record
	case n.count >= limit:
		return false, ErrTooManyNames
	default:
		records = append(records, record)
		n.count++
	}

	n.byRule[record.Rule] = records
	n.unsaved[record.Key()] = &record
	n.version++
	return true, nil
}

// editTexts replaces the author and the reason of each record with the results of edit. The changes are not replicated.
func (n *NameRecords) editTexts(edit func(text string) string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for rule, records := range n.byRule {
		edited := slices.Clone(records)
		for i, record := range records {
			record.By = block.CutText(edit(record.By), maxAuthorLen)
			record.Reason = block.CutText(edit(record.Reason), maxReasonLen)
			if record != records[i] {
				edited[i] = record
				n.unsaved[record.Key()] = &record
				n.version++
			}
		}
		n.byRule[rule] = edited
	}
}

func (n *NameRecords) recordsOf(rule string) []NameRecord {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.byRule[rule]
}

func (n *NameRecords) snapshot() map[string][]NameRecord {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.byRule)
}

func (n *NameRecords) currentVersion() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.version
}

// After returns the records of all nodes whose keys follow key, in that order.
func (n *NameRecords) After(key string) []NameRecord {
	byKey := map[string]NameRecord{}
	for _, records := range n.snapshot() {
		for _, record := range records {
			if k := record.Key(); k > key {
				byKey[k] = record
			}
		}
	}

	var list []NameRecord
	for _, k := range slices.Sorted(maps.Keys(byKey)) {
		list = append(list, byKey[k])
	}
	return list
}

// Deciding returns the newest record of a rule that this node does not ignore. Migrated additions were not meant to
// replace each other, so among those the one that lasts longest decides.
func (n *NameRecords) Deciding(rule string, now time.Time) (deciding NameRecord, ok bool) {
	isIgnored := func(record NameRecord) bool { return n.table.Ignores(record.Origin, record.Stamp, now) }
	records := slices.DeleteFunc(slices.Clone(n.recordsOf(rule)), isIgnored)
	if len(records) == 0 {
		return NameRecord{}, false
	}
	slices.SortFunc(records, func(a, b NameRecord) int { return b.Compare(a) })

	deciding = records[0]
	for _, older := range records[1:] {
		if !deciding.WasLocal || !older.WasLocal {
			break
		}
		if older.outlasts(&deciding) {
			deciding = older
		}
	}
	return deciding, true
}

// IsRemovable reports whether the last change of a rule was an addition, either for this node or for those that ignore
// no record.
func (n *NameRecords) IsRemovable(rule string, now time.Time) bool {
	if deciding, ok := n.Deciding(rule, now); ok && !deciding.IsRemoval {
		return true
	}

	records := n.recordsOf(rule)
	return len(records) > 0 && !slices.MaxFunc(records, NameRecord.Compare).IsRemoval
}

// Active returns the additions that are in effect on this node, by rule.
func (n *NameRecords) Active(now time.Time) map[string]NameRecord {
	expiryTime := n.expiryTime(now)

	active := map[string]NameRecord{}
	for rule := range n.snapshot() {
		if record, ok := n.Deciding(rule, now); ok && record.isActive(expiryTime) {
			active[rule] = record
		}
	}
	return active
}

// expiryTime returns the time with which the expiry of entries is compared: the earlier of now, which is from the
// system clock, and the block table's trusted time, which does not follow a sudden jump of that clock. A clock that is
// wrongly set ahead therefore does not make entries expire.
func (n *NameRecords) expiryTime(now time.Time) time.Time {
	if trusted := n.table.TrustedNow(now); trusted.Before(now) {
		return trusted
	}
	return now
}

// prune deletes the rules that are not in effect, oldest first, until no more than keptNameRecords remain. It deletes
// all records of a rule together, because an older addition would otherwise apply again.
func (n *NameRecords) prune(now time.Time) {
	version := n.currentVersion()
	active := n.Active(now)

	n.mu.Lock()
	defer n.mu.Unlock()
	if n.count <= keptNameRecords || n.version != version { // after a concurrent change, the next call prunes
		return
	}

	var ended []NameRecord // the newest record of each rule
	for rule, records := range n.byRule {
		if _, isActive := active[rule]; !isActive {
			ended = append(ended, slices.MaxFunc(records, NameRecord.Compare))
		}
	}
	slices.SortFunc(ended, NameRecord.Compare)

	for _, newest := range ended {
		if n.count <= keptNameRecords {
			break
		}
		for _, record := range n.byRule[newest.Rule] {
			n.unsaved[record.Key()] = nil
			n.count--
		}
		delete(n.byRule, newest.Rule)
	}
}
