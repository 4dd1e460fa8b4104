// Package logsearch searches the mail logs backwards, either for a sender or for specific messages. For a sender, it
// finds the last accepted message, the last rejection, and the hosts that used the sender's domain. It keeps no state
// between searches.
//
// The package reads no log line itself. It joins the facts that package maillog reports for each line.
//
// Logs can be many gigabytes long, so only the lines about the sender's mail are parsed, and every search has a time
// limit. The Result reports how far back the search got.
package logsearch

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// These constants limit a search.
const (
	searchTimeout           = 8 * time.Second         // time limit while no accepted message has been found
	searchTimeoutAfterMatch = 1500 * time.Millisecond // time limit once an accepted message has been found
	maxSearchBytes          = 16 << 30                // total size of the log text
	maxBytesAfterMatch      = 100 << 20               // total size of the relevant blocks, once one has been found
	maxSources              = 50                      // authorized hosts in Result.Sources
	maxUnauthorizedSources  = 10                      // unauthorized hosts in Result.Sources
	maxPendingSessions      = 1 << 14                 // see maillog.Options.MaxPending
)

// Query selects mail by its MAIL FROM address, its client address or its recipient. Names must be in lower case.
type Query struct {
	// Mailbox is the MAIL FROM address to search for; if it is empty, any address in Domain matches. Note that the MAIL
	// FROM address of a newsletter differs from the From header that recipients see.
	Mailbox string
	Domain  string // the MAIL FROM domain or one of its parent domains
	Clients []netip.Prefix
	// Servers send the mail of Domain. If one is rejected in a line that names no sender, as on connecting, that counts
	// as the mail of another address.
	Servers []netip.Prefix
	// IsAuthorized reports whether a host is authorized to use the domain; nil authorizes all hosts. Mail from
	// unauthorized hosts is not attributed to the sender, but those hosts are still listed in Result.Sources.
	IsAuthorized func(netip.Addr) bool
	// IsOwnDomain reports whether a domain belongs to this site, which may use it for SRS. It may be nil.
	IsOwnDomain func(name string) bool
	// Hash returns the keyed hash that stands for Mailbox in a request to a peer. It is nil without a cluster.
	Hash     func(mailbox string) string
	isHashed bool // Mailbox is such a hash

	// Formats are the log formats of this host. They serve only to set Result.HasUnknownServer.
	Formats []*format.Format

	isFromPeer bool // the response needs the latest messages of each source

	// Recipient selects the lines that contain this email address and satisfy HasReply, whoever the sender is.
	Recipient string
	HasReply  func(line string) bool
}

// Match is a log line that records the acceptance or rejection of mail from the sender being searched for. For a
// message that waits or has failed after its acceptance, it is the line that says why, with the time of the acceptance.
type Match struct {
	Time        time.Time
	Source      netip.Addr   // 127.0.0.1 if a program on this host has submitted the message
	Kind        maillog.Kind // Delivered, or the reason for the rejection
	DNSBLFailed bool         // the rejection was caused by an error code from a DNSBL
	Line        string       // the log line, redacted for display
	Log         string
	Node        string // peer that logged the line; if set, Line and Log are empty

	IsTemporary bool            // the client was told to try again
	IsAtConnect bool            // one of Query.Servers was rejected on connecting
	OmitsSender bool            // one of them was rejected later, by a server that does not log the sender
	IsQueued    bool            // the message was accepted, and is still in the queue
	Failure     maillog.Failure // set if the message was accepted, and has failed later
	IsPartial   bool            // the message has failed for one recipient, but was delivered to another
	// IsRestQueued is set if the message has failed for one recipient, and was deferred for another.
	IsRestQueued bool
	// MayHaveLeftQueue is set with IsQueued if the searched lines do not show whether it is still queued.
	MayHaveLeftQueue bool
	// Reason is the redacted text that says why the message waits or has failed. For a rejection, it is empty if Line
	// has an SMTP reply. For a peer's match, it is the peer's explanation.
	Reason string

	isSubmission   bool // the client has logged in, or used a submission port
	isOtherMailbox bool
	localPart      string       // the recipient's name, until the match is redacted
	open           *openMessage // set if newer lines can change the match
}

// localSource stands for the client of a message that has none.
var localSource = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// IsLocal reports whether a program on the mail server's host has submitted the message, directly or by SMTP.
func (m *Match) IsLocal() bool { return m.Source == localSource || m.Source == netip.IPv6Loopback() }

// newestFirst orders matches by time. On equal times a failure comes first, because a message that has failed for only
// some recipients also has an accepted match.
func newestFirst(a, b Match) int {
	switch {
	case !a.Time.Equal(b.Time) || a.IsAccepted() == b.IsAccepted():
		return b.Time.Compare(a.Time)
	case a.IsAccepted():
		return 1
	}
	return -1
}

// IsAccepted reports whether the message was accepted, and is not known to have failed.
func (m *Match) IsAccepted() bool { return m.Kind == maillog.Delivered || m.Kind == maillog.Recipient }

// HasMixedFate reports whether the message has failed for only some of its recipients.
func (m *Match) HasMixedFate() bool { return m.IsPartial || m.IsRestQueued }

// IsFromPublicServer reports whether the client is one that an SPF record could list: it has a public address, and sent
// to port 25 without a login.
func (m *Match) IsFromPublicServer() bool {
	return !m.isSubmission && m.Source.IsGlobalUnicast() && !m.Source.IsPrivate() && !sharedAddressSpace.Contains(m.Source)
}

var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10") // RFC 6598, also used by VPNs

// Later returns the later of two matches, each of which may be nil. It prefers a if their times are equal.
func Later(a, b *Match) *Match {
	if a == nil || b != nil && b.Time.After(a.Time) {
		return b
	}
	return a
}

// Latest holds the most recent messages of a sender.
type Latest struct {
	Accepted     *Match
	Rejected     *Match // or bounced, or discarded
	Unauthorized *Match // of a host that is not authorized to use the domain, with any outcome
}

// Merge replaces the messages that are older than those of other.
func (l *Latest) Merge(other Latest) {
	l.Accepted = Later(l.Accepted, other.Accepted)
	l.Rejected = Later(l.Rejected, other.Rejected)
	l.Unauthorized = Later(l.Unauthorized, other.Unauthorized)
}

// all returns those of the messages that are not nil.
func (l *Latest) all() []*Match {
	return slices.DeleteFunc([]*Match{l.Accepted, l.Rejected, l.Unauthorized}, func(m *Match) bool { return m == nil })
}

// Last returns the most recent of the messages, or nil.
func (l *Latest) Last() *Match { return Later(Later(l.Rejected, l.Accepted), l.Unauthorized) }

// Source is a host that used the queried domain in a MAIL FROM address.
type Source struct {
	Addr         netip.Addr
	LastSeen     time.Time
	Accepted     bool // at least one message from the host was accepted
	Unauthorized bool // the host is not authorized to use the domain
}

// Result holds what a log search found about a sender.
type Result struct {
	Latest        // the mail that matches the whole query
	Others Latest // the mail from other addresses in the domain of Query.Mailbox

	Sources []Source // newest first; at most 50 authorized and 10 unauthorized hosts

	SearchedSince time.Time // all lines from this time on were searched; zero if unknown
	BytesSearched int64
	Complete      bool     // the search reached the start of the logs
	Unsearchable  []string // IDs of the inputs that cannot be searched
	ReadErrors    []error  // one for each log that could not be read to its end
	// HasUnknownServer is set if mail may be in lines that no built-in parser reads; see serverSample.
	HasUnknownServer bool

	events map[eventKey]Match // the last acceptance and the last rejection of each of the Sources
}

// Search searches the logs of the inputs for a sender until ctx is done or the search limits are reached.
func Search(ctx context.Context, inputs []stream.Input, q Query) Result {
	return newSearch(q).run(ctx, inputs)
}

// SearchAll is like Search for several senders. It returns one result for each query.
func SearchAll(ctx context.Context, inputs []stream.Input, queries []Query) (results []Result) {
	for _, q := range queries {
		results = append(results, Search(ctx, inputs, q))
	}
	return results
}

func newSearch(q Query) *search {
	return &search{query: q, words: newSearchWords(&q), startedAt: time.Now()}
}

func (s *search) run(ctx context.Context, inputs []stream.Input) Result {
	scanCtx, stop := context.WithDeadline(ctx, s.startedAt.Add(searchTimeout))
	defer stop()
	s.scanLogs(scanCtx, inputs, s.isRelevant, s.searchBlock)
	s.followOpenMessages(ctx, inputs)

	for _, m := range slices.Concat(s.result.Latest.all(), s.result.Others.all()) {
		m.redact()
	}
	s.result.HasUnknownServer = s.servers.hasUnknown()
	s.result.SearchedSince = s.searchedSince()
	if len(s.result.ReadErrors) > 0 {
		s.result.Complete = false
	}
	slices.SortFunc(s.result.Sources, func(a, b Source) int { return b.LastSeen.Compare(a.LastSeen) })
	return s.result
}

// search holds the state of one call of Search.
type search struct {
	query     Query
	words     searchWords
	startedAt time.Time
	lowerBuf  []byte // reused by toLower

	relevantBytes   int64 // total size of the blocks for which isRelevant was true
	parsedBytes     int64 // total size of the lines that searchLines has parsed
	skipsOthers     bool  // in the current block, only the mail of Query.Mailbox counts
	parsesEveryLine bool  // set only by tests

	event   maillog.Event // reused by readLine
	servers serverSample

	parser           *maillog.Parser
	oldestTimestamps map[string]time.Time // oldest timestamp reached, by input ID
	coveredSince     map[string]time.Time // the same, without a compressed file that has been read only in part

	result Result
}

// isRelevant reports whether an undecoded block of a log contains the sender's domain or IP address, or may reject one
// of its servers without naming the sender.
func (s *search) isRelevant(raw []byte) bool {
	return s.words.domain.Matches(raw) || s.words.addresses.Matches(raw) ||
		len(s.query.Servers) > 0 && maillog.MayRejectWithoutSender(raw, s.isServer)
}

// scanLogs passes the blocks of the logs to searchBlock, newest first, until that returns false or a limit is reached.
// It records in s.result how much has been searched, and which logs could not be read.
func (s *search) scanLogs(
	ctx context.Context, inputs []stream.Input, isRelevant func([]byte) bool, searchBlock func(*reread.Block) bool,
) {
	s.parser = maillog.New(maillog.Options{})
	s.oldestTimestamps = map[string]time.Time{}
	s.coveredSince = map[string]time.Time{}
	onError := func(err error) { s.result.ReadErrors = append(s.result.ReadErrors, err) }
	blocks, unread := reread.Backward(ctx, inputs, isRelevant, onError)
	s.result.Unsearchable = unread

	for b := range blocks {
		s.result.BytesSearched += int64(b.Size)
		s.recordProgress(&b)
		if !searchBlock(&b) || s.result.BytesSearched >= maxSearchBytes {
			return
		}
	}
	s.result.Complete = ctx.Err() == nil
}

// searchBlock searches one block of a log and reports whether the search should continue. It continues for a short time
// after an accepted message of the sender itself has been found, because older lines can show further sources.
func (s *search) searchBlock(b *reread.Block) bool {
	s.servers.add(b, s.query.Formats)
	if b.Relevant {
		s.relevantBytes += int64(b.Size)
		s.skipsOthers = s.hasEnoughOfOthers(b)
		if part := s.selectLines(b); part != nil {
			s.searchLines(part)
		}
	}

	if s.query.Recipient != "" {
		return s.result.Rejected == nil
	}
	isWithinLimits := time.Since(s.startedAt) < searchTimeoutAfterMatch && s.relevantBytes < maxBytesAfterMatch
	return s.result.Accepted == nil || b.HasNewerRest || isWithinLimits
}

// hasEnoughOfOthers reports whether an answer has no use for the mail in a block that is from other addresses than
// Query.Mailbox. That is the case if Result.Sources is full, and newer mail of the domain is known.
func (s *search) hasEnoughOfOthers(b *reread.Block) bool {
	r := &s.result
	if r.Others.Accepted == nil {
		return false
	}

	// The last rejection of the domain stands in for the mail of a mailbox that has none, unless that is a local user.
	isLocalUser := s.query.IsOwnDomain != nil && s.query.IsOwnDomain(s.query.Domain)
	if r.Others.Rejected == nil && r.Last() == nil && !isLocalUser {
		return false
	}

	// The blocks of a compressed file, and those of several logs, are not in order.
	end, ok := s.parser.Timestamp(b.LastLine())
	if !ok || r.Others.Accepted.Time.Before(end) {
		return false
	}

	authorized := 0
	for _, source := range r.Sources {
		if !source.Unauthorized && !source.LastSeen.Before(end) {
			authorized++
		}
	}
	return authorized == maxSources
}

// recordProgress records the oldest timestamp that the search has reached in the log that b belongs to. That is the
// first timestamp in the block.
func (s *search) recordProgress(b *reread.Block) {
	for line, ref := range b.Lines() {
		at, ok := s.parser.Timestamp(line, ref)
		if !ok {
			continue
		}
		if oldest, known := s.oldestTimestamps[b.InputID]; !known || at.Before(oldest) {
			s.oldestTimestamps[b.InputID] = at
		}
		if !b.HasNewerRest {
			s.coveredSince[b.InputID] = s.oldestTimestamps[b.InputID]
		}
		return
	}
}

// searchedSince returns the time after which the lines of all logs have been searched, or zero if that is unknown.
func (s *search) searchedSince() time.Time {
	reached := slices.SortedFunc(maps.Values(s.coveredSince), time.Time.Compare)
	switch {
	case len(reached) == 0 || len(reached) < len(s.oldestTimestamps):
		return time.Time{}
	case s.result.Complete: // no log has older lines
		return reached[0]
	}
	return reached[len(reached)-1] // the log that has been searched least far back
}

// addMatch records the source of a message, and keeps the message if it is the most recent one of its kind.
func (s *search) addMatch(m Match) {
	isAuthorized := s.query.IsAuthorized == nil || isInNetworks(m.Source, s.query.Clients) || !m.IsFromPublicServer() ||
		s.query.IsAuthorized(m.Source)
	hasUsedDomain := !m.IsAtConnect && !m.OmitsSender && !m.IsLocal()
	isListed := hasUsedDomain && s.recordSource(Source{m.Source, m.Time, m.IsAccepted(), !isAuthorized})
	if isListed || m.IsLocal() {
		s.result.recordPeerEvent(m)
	}

	latest := &s.result.Latest
	if m.isOtherMailbox {
		latest = &s.result.Others
	}
	field := &latest.Rejected
	switch {
	case !isAuthorized:
		field = &latest.Unauthorized
	case m.IsAccepted():
		field = &latest.Accepted
	}
	if *field == nil || newestFirst(m, **field) < 0 {
		*field = new(m)
	}
}

// recordSource records that a host used the sender's domain and reports whether the host is in Sources. Unauthorized
// hosts have a separate limit, so that they cannot displace authorized ones.
func (s *search) recordSource(seen Source) bool {
	count := 0 // sources that count towards the same limit
	for i := range s.result.Sources {
		source := &s.result.Sources[i]
		if source.Addr == seen.Addr {
			source.Accepted = source.Accepted || seen.Accepted
			source.LastSeen = stream.Later(seen.LastSeen, source.LastSeen)
			return true
		}
		if source.Unauthorized == seen.Unauthorized {
			count++
		}
	}

	limit := maxSources
	if seen.Unauthorized {
		limit = maxUnauthorizedSources
	}
	if count >= limit {
		return false
	}
	s.result.Sources = append(s.result.Sources, seen)
	return true
}
