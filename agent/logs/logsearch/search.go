// Package logsearch searches the mail logs backwards, either for senders or for specific messages. For a sender, it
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
	// FROM address of a newsletter differs from the From header that recipients see. A BATV tag is ignored.
	Mailbox string
	Domain  string // the MAIL FROM domain or one of its parent domains
	// OmitsOthers leaves the other addresses of Domain out of Result.Others and Result.Sources. That makes the search
	// for a user of a busy domain several times faster. A peer may ignore it.
	OmitsOthers bool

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

// SearchAll searches the logs of the inputs for several senders, until ctx is done or the search limits are reached. It
// returns one result for each query.
//
// It reads the logs once for all queries. Each gets the result that it would get alone, except that they share the time
// limits. If a limit ends the search, Result.SearchedSince may therefore be later.
func SearchAll(ctx context.Context, inputs []stream.Input, queries []Query) []Result {
	return newPass(queries...).run(ctx, inputs)
}

// A search holds the state of one query.
type search struct {
	coverage
	query    Query
	words    searchWords
	lowerBuf []byte // reused by toLower

	relevantBytes int64 // total size of the blocks that were relevant to the query
	skipsOthers   bool  // in the current block, only the mail of Query.Mailbox counts
	servers       serverSample

	// openParser has parsed the last block that had an open message. It knows whether the site uses MailScanner, which
	// changes the meaning of the message's later lines.
	openParser *maillog.Parser

	result Result
}

func newSearch(q Query) *search {
	q.Mailbox = q.untaggedMailbox()
	return &search{query: q, words: newSearchWords(&q)}
}

// finishedResult completes the result after the last block, and returns it.
func (s *search) finishedResult() Result {
	r := s.result
	for _, m := range slices.Concat(r.Latest.all(), r.Others.all()) {
		m.redact()
	}
	slices.SortFunc(r.Sources, func(a, b Source) int { return b.LastSeen.Compare(a.LastSeen) })

	r.SearchedSince = s.searchedSince()
	r.BytesSearched = s.bytesSearched
	r.Complete = s.reachedStart && len(s.readErrors) == 0
	r.Unsearchable = s.unsearchable
	r.ReadErrors = s.readErrors
	r.HasUnknownServer = s.servers.hasUnknown()
	return r
}

// continuesAfter reports whether the search needs the blocks that follow b. It continues for a short time after an
// accepted message of the sender itself has been found, because older lines can show further sources.
func (s *search) continuesAfter(b *reread.Block, elapsed time.Duration) bool {
	if s.query.Recipient != "" {
		return s.result.Rejected == nil
	}
	isWithinLimits := elapsed < searchTimeoutAfterMatch && s.relevantBytes < maxBytesAfterMatch
	return s.result.Accepted == nil || b.HasNewerRest || isWithinLimits
}

// hasEnoughOfOthers reports whether an answer has no use for the mail in a block that is from other addresses than
// Query.Mailbox. That is the case if Result.Sources is full, and newer mail of the domain is known.
func (s *search) hasEnoughOfOthers(parser *maillog.Parser, b *reread.Block) bool {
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
	end, ok := parser.Timestamp(b.LastLine())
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
