package logsearch

import (
	"bytes"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/wordscan"
	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file selects the lines of a block that must be parsed. The selection starts with the lines that match a query.
// It then adds the lines that share a queue ID or a Message-ID with a selected one, until there are no more. Where that
// does not suffice, which package maillog decides, the whole block is parsed.

const (
	// maxSelectionRounds limits the scans for IDs. An ordinary message needs two, and each content filter adds one.
	maxSelectionRounds = 8
	// maxSelectedBytes is the size of a selection beyond which it is faster to parse the whole block.
	maxSelectedBytes = 1500 << 10
)

// A selection is a set of lines of a block.
type selection struct {
	parser *maillog.Parser
	block  *reread.Block
	parts  [2]blockPart // Block.Preceding and Block.Text
	size   int          // of the selected lines, in bytes

	ids           map[uint64]bool // the IDs in the selected lines, by keyOf
	newIDs        [][]byte        // those for which the block has not been scanned yet
	needsAllLines bool
}

type blockPart struct {
	preceding []byte // the text of the other part, if that comes first
	text      []byte

	// These sets hold the offsets of lines.
	selected map[int]bool
	checked  map[int]bool // the lines of Exim that are known to continue no address
}

func newBlockPart(preceding, text []byte) blockPart {
	return blockPart{preceding: preceding, text: text, selected: map[int]bool{}, checked: map[int]bool{}}
}

// selectLines returns a block with the lines of b that can affect the result of a search, or nil if there are none.
func (p *pass) selectLines(b *reread.Block) *reread.Block {
	if len(p.relevant) == 0 {
		return nil
	}
	if p.parsesEveryLine {
		return b.Decoded()
	}

	sel := selection{
		parser: p.parser,
		block:  b,
		parts:  [2]blockPart{newBlockPart(nil, b.Preceding), newBlockPart(b.Preceding, b.Text)},
		ids:    map[uint64]bool{},
	}
	sel.addMatchingLines(p.relevant, p.wordSets)
	if sel.size == 0 && !sel.needsAllLines {
		return nil
	}

	if maillog.AffectsUnrelatedLines(b.Preceding) || maillog.AffectsUnrelatedLines(b.Text) {
		return b.Decoded()
	}
	sel.addRelatedLines()
	if sel.needsAllLines {
		return b.Decoded()
	}
	return b.Only(sel.parts[0].offsets(), sel.parts[1].offsets())
}

func (p blockPart) offsets() []int { return slices.Sorted(maps.Keys(p.selected)) }

// addMatchingLines selects the lines that have the sender, the client or the recipient of one of the searches.
func (sel *selection) addMatchingLines(searches []*search, wordSets wordSetCache) {
	var addressWords, senderWords []string
	var servers []netip.Prefix
	for _, s := range searches {
		addressWords = append(addressWords, s.words.addresses...)
		if s.skipsOthers {
			senderWords = append(senderWords, s.words.mailbox...)
		} else {
			senderWords = append(senderWords, s.words.domain...)
			servers = append(servers, s.query.Servers...)
		}
	}

	for _, word := range slices.Concat(addressWords, senderWords) {
		sel.needsAllLines = sel.needsAllLines || !sel.block.CanSearchFor([]byte(word))
	}

	addresses := wordSets.get(addressWords)
	senders := wordSets.get(senderWords)
	isServer := func(client netip.Addr) bool { return isInNetworks(client, servers) }
	hasWantedSender := func(progress *maillog.Progress) bool {
		return slices.ContainsFunc(searches, func(s *search) bool { return s.hasWantedSender(progress) })
	}

	for _, part := range sel.parts {
		sel.add(part, addresses.Lines(part.text), nil)
		sel.add(part, senders.LinesExcept(part.text, maillog.EndsInOtherField), hasWantedSender)
		if len(servers) > 0 {
			sel.add(part, maillog.RejectionsWithoutSender(part.text, isServer), nil)
		}
	}
}

// hasWantedSender reports whether a line names a sender whose mail counts in the current block.
func (s *search) hasWantedSender(progress *maillog.Progress) bool {
	if len(progress.Sender) == 0 {
		return false
	}
	matches, otherMailbox := s.matchesSender(progress.Client, progress.Sender)
	return matches && !(otherMailbox && s.skipsOthers)
}

// addRelatedLines adds the lines that the IDs connect with the selected ones.
func (sel *selection) addRelatedLines() {
	for round := 0; len(sel.newIDs) > 0 && !sel.needsAllLines; round++ {
		if round == maxSelectionRounds {
			sel.needsAllLines = true
			return
		}

		ids := wordscan.New(sel.newIDs...)
		sel.newIDs = nil
		for _, part := range sel.parts {
			sel.add(part, ids.Lines(part.text), nil)
		}
	}
}

// add selects those of the lines for which isWanted is true, or all if it is nil.
func (sel *selection) add(part blockPart, lines iter.Seq2[int, []byte], isWanted func(*maillog.Progress) bool) {
	var progress maillog.Progress
	for offset, line := range lines {
		if sel.needsAllLines {
			return
		}
		if part.selected[offset] {
			continue
		}

		line, _ = sel.block.LineOf(line)
		progress = sel.parser.Progress(line, time.Time{}) // the time of the line is not needed
		if isWanted != nil && !isWanted(&progress) {
			continue
		}

		part.selected[offset] = true
		sel.size += len(line) + 1
		sel.needsAllLines = sel.size > maxSelectedBytes || progress.DependsOnUnrelatedLines(line)
		if progress.Server == maillog.Exim && sel.mayContinueAddress(part, offset) {
			sel.needsAllLines = true
		}
		for _, id := range progress.IDs() {
			sel.addID(id)
		}
	}
}

// mayContinueAddress reports whether Exim's line at an offset may continue an address in an earlier line.
func (sel *selection) mayContinueAddress(part blockPart, offset int) bool {
	if maillog.MayFollowOpenAddress(sel.linesBefore(part, offset)) {
		return true
	}
	part.checked[offset] = true
	return false
}

// linesBefore yields the lines of the block that precede an offset in one of its parts, from the nearest one. It ends
// with the first checked line, because an address that cannot reach that line cannot reach a later one.
func (sel *selection) linesBefore(part blockPart, offset int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for i, text := range [][]byte{part.text[:offset], part.preceding} {
			isOwnPart := i == 0
			for len(text) > 0 {
				start := bytes.LastIndexByte(text[:len(text)-1], '\n') + 1
				line, _ := sel.block.LineOf(text[start:])
				if !yield(line) || isOwnPart && part.checked[start] {
					return
				}
				text = text[:start]
			}
		}
	}
}

func (sel *selection) addID(id []byte) {
	if key := keyOf(id); len(id) > 0 && !sel.ids[key] {
		sel.ids[key] = true
		sel.newIDs = append(sel.newIDs, id)
		sel.needsAllLines = sel.needsAllLines || !sel.block.CanSearchFor(id)
	}
}
