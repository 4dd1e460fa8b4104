package block

import (
	"cmp"
	"strings"
	"unicode"
	"unique"
)

// recordTexts holds the reasons and authors of the records that have one, by record ID. They are kept outside the
// records, because most automatic blocks have neither.
//
// The text is no part of an entry's identity, because copies of one entry can differ in it. A peer receives only the
// start of a long text, a relayed copy may have none, and each node erases login names from its own copy.
type recordTexts struct {
	reasons map[uint32]string
	authors []*authorChunk // a chunk is nil until one of its records has an author
}

// An authorChunk holds the authors of consecutive record IDs. A bulk unblock gives an author to a million records, for
// which a map would need four times the memory.
type authorChunk [recordsPerChunk]unique.Handle[string]

var noAuthor unique.Handle[string]

func newRecordTexts() recordTexts { return recordTexts{reasons: map[uint32]string{}} }

// setText stores the reason and the author of e for a record that has no text.
func (texts *recordTexts) setText(id uint32, e *Entry) {
	if e.Reason != "" {
		texts.reasons[id] = e.Reason
	}
	if e.By != "" && e.IsByOperator() {
		texts.setAuthor(id, e.By)
	}
}

func (texts *recordTexts) setAuthor(id uint32, author string) {
	chunk := int(id / recordsPerChunk)
	for len(texts.authors) <= chunk {
		texts.authors = append(texts.authors, nil)
	}
	if texts.authors[chunk] == nil {
		texts.authors[chunk] = new(authorChunk)
	}
	*texts.findAuthor(id) = unique.Make(author)
}

// findAuthor returns where the author of a record is stored, or nil if that chunk does not exist.
func (texts *recordTexts) findAuthor(id uint32) *unique.Handle[string] {
	chunk := int(id / recordsPerChunk)
	if chunk >= len(texts.authors) || texts.authors[chunk] == nil {
		return nil
	}
	return &texts.authors[chunk][id%recordsPerChunk]
}

func (texts *recordTexts) deleteText(id uint32) {
	delete(texts.reasons, id)
	if author := texts.findAuthor(id); author != nil {
		*author = noAuthor
	}
}

func (texts *recordTexts) hasText(id uint32) bool {
	return texts.reasons[id] != "" || texts.authorOf(id) != ""
}

func (texts *recordTexts) authorOf(id uint32) string {
	if author := texts.findAuthor(id); author != nil && *author != noAuthor {
		return author.Value()
	}
	return ""
}

// withStoredText returns e with the reason and the author of the stored copy of the same entry, as far as there is a
// copy that has them. A node sends an entry again if it has renumbered it. origin is the ID of the node that created e.
func (r *recordSet) withStoredText(e *Entry, origin uint16) *Entry {
	for id, rec := range r.withPrefix(newPrefixKey(e.Prefix)) {
		if rec.stamp == e.Stamp && rec.kind == e.Kind && r.origins.originID(rec) == origin {
			merged := *e
			merged.Reason = cmp.Or(r.reasons[id], e.Reason)
			merged.By = cmp.Or(r.authorOf(id), e.By)
			return &merged
		}
	}
	return e
}

// EditText replaces the reason and the author of an operator's entry with the results of edit, and reports whether
// either has changed. A result that is too long for its field is cut.
func (e *Entry) EditText(edit func(text string) string) (changed bool) {
	if !e.IsByOperator() {
		return false
	}

	editField := func(field *string, maxLen int) {
		if *field == "" {
			return
		}
		if edited := edit(*field); edited != *field {
			*field = CutText(edited, maxLen)
			changed = true
		}
	}
	editField(&e.Reason, maxReasonLen)
	editField(&e.By, maxAuthorLen)
	return changed
}

// CutText returns the whole words in the first maxLen bytes of text, because an erasure would not recognize a part of a
// login name. It omits invalid UTF-8.
func CutText(text string, maxLen int) string {
	text = strings.ToValidUTF8(text, "")
	if len(text) <= maxLen {
		return text
	}

	end := 0
	for i, r := range text {
		if i > maxLen {
			break
		}
		if endsWord(r) {
			end = i
		}
	}
	return strings.TrimSpace(text[:end])
}

// endsWord reports whether r is a space, or punctuation that login names do not have. Of the ASCII punctuation, that is
// what an email address cannot have without quotes (RFC 5322, section 3.2.3), except for the backslash of DOMAIN\user.
// The delimiters of a URL count too, so that peers get most of a long link to a ticket.
func endsWord(r rune) bool {
	if r <= unicode.MaxASCII {
		return r <= ' ' || strings.ContainsRune(`"(),:;<>[]/?&=`, r)
	}
	return unicode.IsSpace(r) || unicode.IsPunct(r)
}

// EditTexts calls Entry.EditText for the entries of all nodes. The changes are neither replicated nor returned by
// Drain, so the caller must edit the state file too. The table is not locked while edit runs.
func (t *Table) EditTexts(edit func(text string) string) {
	type storedEntry struct {
		id uint32
		Entry
	}

	for next, done := uint32(firstRecordID), false; !done; {
		var batch []storedEntry
		t.withLock(func() {
			for end := next + lockBatchSize; next < end && next <= t.records.maxID; next++ {
				if t.records.hasText(next) {
					batch = append(batch, storedEntry{next, t.records.entry(next)})
				}
			}
			done = next > t.records.maxID
		})

		for _, e := range batch {
			if !e.EditText(edit) {
				continue
			}
			t.withLock(func() {
				// The entry may have been replaced or removed meanwhile.
				if rec := t.records.at(e.id); rec.stamp == e.Stamp && rec.key() == newPrefixKey(e.Prefix) {
					t.records.deleteText(e.id)
					t.records.setText(e.id, &e.Entry)
				}
			})
		}
	}
}
