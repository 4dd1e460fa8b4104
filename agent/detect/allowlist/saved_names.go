package allowlist

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/store"
)

// ReadSavedNames returns the manual DNS-based entries in the state file of a stopped agent, sorted by rule. table must
// have the entries of that file.
func ReadSavedNames(file *store.Reader, table *block.Table, now time.Time) ([]NameRecord, error) {
	metadata, err := file.ComponentStates(metadataKeyPrefix)
	if err != nil {
		return nil, err
	}
	records, err := file.ComponentStates(nameRecordKeyPrefix)
	if err != nil {
		return nil, err
	}

	names := newNameRecords(table.Origin(), table)
	names.load(records)
	names.migrate(decodeMetadata(metadata))

	byRule := func(a, b NameRecord) int { return strings.Compare(a.Rule, b.Rule) }
	return slices.SortedFunc(maps.Values(names.Active(now)), byRule), nil
}
