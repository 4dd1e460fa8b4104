package logsearch

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/wordscan"
	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file runs the searches for several queries in one pass over the logs. Each block is read, scanned for words and
// parsed once for all of them. Each search then takes its own messages from the parsed lines, and decides for itself
// when it ends.

// A pass holds the state that the searches of one call of SearchAll share.
type pass struct {
	searches  []*search
	startedAt time.Time
	timeout   time.Duration // for reading the logs, without the time for following open messages

	// relevant holds the searches that have not ended, and to which the current block is relevant; see isRelevant.
	relevant []*search

	wordSets        wordSetCache
	parser          *maillog.Parser
	event           maillog.Event // reused by readLine
	parsedBytes     int64         // total size of the lines that searchLines has parsed
	parsesEveryLine bool          // set only by tests
}

func newPass(queries ...Query) *pass {
	p := &pass{
		startedAt: time.Now(),
		timeout:   searchTimeout,
		wordSets:  wordSetCache{},
		parser:    maillog.New(maillog.Options{}),
	}
	for _, q := range queries {
		p.searches = append(p.searches, newSearch(q))
	}
	return p
}

// run returns the result of each search.
func (p *pass) run(ctx context.Context, inputs []stream.Input) (results []Result) {
	if len(p.searches) == 0 {
		return nil
	}

	var coverages []*coverage
	for _, s := range p.searches {
		coverages = append(coverages, &s.coverage)
	}
	scanCtx, stop := context.WithDeadline(ctx, p.startedAt.Add(p.timeout))
	defer stop()
	scanLogs(scanCtx, inputs, p.isRelevant, p.searchBlock, coverages...)

	followOpenMessages(ctx, inputs, p.searches)

	for _, s := range p.searches {
		results = append(results, s.finishedResult())
	}
	return results
}

// active returns the searches that have not ended.
func (p *pass) active() []*search {
	return slices.DeleteFunc(slices.Clone(p.searches), func(s *search) bool { return s.hasEnded })
}

// isRelevant reports whether an undecoded block of a log is relevant to any search, and stores those in p.relevant. A
// block is relevant if it contains the sender's domain or IP address, or may reject one of its servers without naming
// the sender.
func (p *pass) isRelevant(raw []byte) bool {
	irrelevant := p.withoutWordsIn(raw, p.active())
	irrelevant = withoutRejectionsIn(raw, irrelevant)
	p.relevant = slices.DeleteFunc(p.active(), func(s *search) bool { return slices.Contains(irrelevant, s) })
	return len(p.relevant) > 0
}

// withoutWordsIn returns the searches of whose words text has none. It scans the text at most once. When it finds a
// word, it continues without the words of that search, because a domain of this site occurs in nearly every line.
func (p *pass) withoutWordsIn(text []byte, searches []*search) []*search {
	searches = slices.Clone(searches)
	for len(searches) > 0 {
		var words []string
		for _, s := range searches {
			words = slices.Concat(words, s.words.domain, s.words.addresses)
		}

		line, rest, found := cutLineWithWord(text, p.wordSets.get(words))
		if !found {
			break
		}
		searches = slices.DeleteFunc(searches, func(s *search) bool { return s.words.relevant.Matches(line) })
		text = rest
	}
	return searches
}

// cutLineWithWord returns the first line of text that is not empty and has one of the words, and the text after it.
func cutLineWithWord(text []byte, words *wordscan.Set) (line, rest []byte, found bool) {
	for offset, line := range words.Lines(text) {
		if len(line) > 0 {
			return line, text[offset+len(line):], true
		}
	}
	return nil, nil, false
}

// withoutRejectionsIn returns the searches none of whose servers text may reject without naming the sender. It scans
// the text at most once.
func withoutRejectionsIn(text []byte, searches []*search) []*search {
	searches = slices.Clone(searches)
	if !slices.ContainsFunc(searches, (*search).hasServers) {
		return searches
	}

	// The scan calls this function for the clients of the rejections, until it returns true.
	removeSearchesOf := func(client netip.Addr) (wasLast bool) {
		searches = slices.DeleteFunc(searches, func(s *search) bool { return s.isServer(client) })
		return !slices.ContainsFunc(searches, (*search).hasServers)
	}
	if maillog.MayRejectWithoutSender(text, removeSearchesOf) { // a rejection that names no client concerns all servers
		searches = slices.DeleteFunc(searches, (*search).hasServers)
	}
	return searches
}

// searchBlock searches one block of a log, and ends the searches that need no older one.
func (p *pass) searchBlock(b *reread.Block) {
	for _, s := range p.relevant {
		s.relevantBytes += int64(b.Size)
		s.skipsOthers = s.query.OmitsOthers || s.hasEnoughOfOthers(p.parser, b)
	}
	if part := p.selectLines(b); part != nil {
		p.searchLines(part)
	}

	for _, s := range p.active() {
		sample := b
		if !slices.Contains(p.relevant, s) {
			sample = b.AsIrrelevant() // the other queries must not affect the sample
		}
		s.servers.add(sample, s.query.Formats)
		s.hasEnded = !s.continuesAfter(b, time.Since(p.startedAt))
	}
}

// A wordSetCache holds word sets by their words. A set is large, and most blocks are scanned for the same words.
type wordSetCache map[string]*wordscan.Set

const maxCachedWordSets = 32

func (c wordSetCache) get(words []string) *wordscan.Set {
	key := strings.Join(words, "\n")
	if c[key] == nil {
		if len(c) == maxCachedWordSets {
			clear(c)
		}
		c[key] = wordscan.New(words...)
	}
	return c[key]
}
