package block

import (
	"cmp"
	"slices"
)

// newestRecordCollector finds the newest records among many, such as the first 100 of a million, without sorting all of
// them. It appends records until it has about twice its limit, then sorts them and keeps the newer half. From then on,
// it skips any record that is older than all that it kept.
type newestRecordCollector struct {
	records *recordSet
	limit   int    // maximum number of results; 0 means no limit
	after   Cursor // collect only records after this cursor

	list     []timedRecord
	minStamp Stamp // records older than this cannot be among the results
	total    int   // number of records after the cursor, including those beyond the limit
}

// timedRecord pairs a record ID with its timestamp, so that most comparisons need not load the record.
type timedRecord struct {
	stamp Stamp
	id    uint32
}

// add offers the record with the given ID to the collector.
func (c *newestRecordCollector) add(id uint32) {
	rec := timedRecord{c.records.at(id).stamp, id}
	if !c.records.isAfter(c.after, rec) {
		return
	}
	c.total++
	if rec.stamp < c.minStamp {
		return
	}

	const slack = 64 // so that a small limit does not cause a sort every few records
	c.list = append(c.list, rec)
	if c.limit > 0 && len(c.list) >= 2*c.limit+slack {
		c.sortAndTruncate()
		c.minStamp = c.list[c.limit-1].stamp
	}
}

// isAfter reports whether rec follows the cursor.
func (r *recordSet) isAfter(cursor Cursor, rec timedRecord) bool {
	hasNoCursor := cursor.Stamp == 0
	if hasNoCursor || rec.stamp < cursor.Stamp {
		return true
	}
	return rec.stamp == cursor.Stamp && compareCursors(r.cursor(rec.id), cursor) > 0
}

// compare orders records newest first.
func (c *newestRecordCollector) compare(a, b timedRecord) int {
	if a.stamp != b.stamp {
		return cmp.Compare(b.stamp, a.stamp)
	}
	return compareCursors(c.records.cursor(a.id), c.records.cursor(b.id))
}

// sortAndTruncate sorts the collected records, newest first, drops those beyond the limit, and returns the rest.
func (c *newestRecordCollector) sortAndTruncate() []timedRecord {
	slices.SortFunc(c.list, c.compare)
	if c.limit > 0 && len(c.list) > c.limit {
		c.list = c.list[:c.limit]
	}
	return c.list
}
