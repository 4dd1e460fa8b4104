package score

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
)

// A Summary is the part of the Evidence for a block that is replicated to all nodes: the category and its points, the
// contributing rules, and the numbers of the DNSBLs. It contains no text. The block table stores it in the following
// encoding, using unsigned varints (encoding/binary), or signed ones where marked zigzag:
//
//	form (3 bits), number of lists (2 bits), has initial (1 bit), has points (1 bit), truncated (1 bit), in one byte
//	form 0 to 3   points | initial, zigzag | { list } | { rule (7 bits), has points (1 bit) | times | points, zigzag }
//	form 4        approximate number of addresses in a brute-force attack on the same account
//	form 5        number of offending hosts or subnets in a network
//
// Forms 0 to 3 are the category. If the total points are omitted, they are the sum of the other values. If the points
// of a rule are omitted, they follow from impliedPoints.
type Summary struct {
	Category  rules.Category
	Points    int           // score of the category
	Initial   int           // score of the category before the first offence
	Rules     []SummaryRule // contributing rules, largest penalty first
	Truncated bool          // true if further rules contributed but were omitted
	Lists     []uint16      // DNSBLs whose listings added points; see dnslist.ListByNumber

	// A nonzero BruteForceSources or Offenders field is the only reason for the block, and all other fields are then
	// empty.
	BruteForceSources int // approximate number of addresses attacking one account
	Offenders         int // number of offending hosts or subnets in a network
}

// A SummaryRule holds the points that one rule contributed to a Summary.
type SummaryRule struct {
	Rule   rules.Rule
	Times  int // number of times the rule matched; 0 if not countable, as for points from peers
	Points int
}

const (
	summaryFormBruteForce = 4
	summaryFormNetwork    = 5
	flagHasInitialScore   = 1 << 5
	flagHasPoints         = 1 << 6
	flagTruncated         = 1 << 7
	maxSummaryLists       = 3
)

// Summary returns the part of the evidence that is replicated to peers.
func (e *Evidence) Summary() (g Summary) {
	switch x := &e.snapshot; {
	case e.BruteForceSources > 0:
		g.BruteForceSources = e.BruteForceSources
	case e.Offenders > 0:
		g.Offenders = e.Offenders
	case x.rules != nil:
		c := x.highestCategory(rules.CategoryBruteForce)
		g.Category = c
		g.Points = roundPoints(x.localPoints(c) + x.peerPointsFor(c))
		g.Initial = roundPoints(x.initialPoints(c))
		for i := range rules.Count {
			if points, times := x.rulePoints(i, c); points != 0 {
				g.Rules = append(g.Rules, SummaryRule{i, times, roundPoints(points)})
			}
		}
		slices.SortStableFunc(g.Rules, func(a, b SummaryRule) int {
			if accuses := a.isPenalty(); accuses != b.isPenalty() {
				if accuses {
					return -1
				}
				return 1
			}
			return cmp.Compare(b.Points, a.Points)
		})
		if slices.ContainsFunc(g.Rules, func(r SummaryRule) bool { return r.Rule == rules.DNSBLListed }) {
			g.Lists = e.ListNumbers[:min(len(e.ListNumbers), maxSummaryLists)]
		}
	}
	return g
}

// isPenalty reports whether the rule penalized the source, as opposed to giving or cancelling credit.
func (r *SummaryRule) isPenalty() bool {
	return r.Points > 0 && (r.Rule >= rules.Count || rules.Defaults[r.Rule].Cause != block.NoCause)
}

// impliedPoints holds the points that the Summary encoding assumes for one match of each rule, so that it can omit
// them. Stored blocks and older peers rely on these values, so they must remain those of release 0.3.0 even if
// rules.Defaults changes. Rules that are not listed imply zero points.
var impliedPoints = [rules.Count][rules.NumCategories]float32{
	rules.UnknownRecipient:          {rules.CategoryDictionary: 10},
	rules.UnknownWithValidRecipient: {rules.CategoryDictionary: 5},
	rules.FormerRecipient:           {rules.CategoryDictionary: 3},
	rules.BounceToUnknown:           {rules.CategoryDictionary: 0.5},
	rules.UnknownFromCorrespondent:  {rules.CategoryDictionary: 0.5},
	rules.BounceBurst:               {rules.CategoryDictionary: 5},
	rules.Spamtrap:                  {rules.CategoryDictionary: 1000},
	rules.RapidRecipientRetry:       {rules.CategoryDictionary: 5},
	rules.RecipientLoggedLate:       {rules.CategoryDictionary: 8},

	rules.Spam:        {rules.CategorySpam: 10},
	rules.DNSBLListed: {rules.CategorySpam: 1},
	rules.Complaint:   {rules.CategorySpam: 5},

	rules.Pregreet:          {rules.CategoryProtocol: 50},
	rules.RelayAttempt:      {rules.CategoryProtocol: 25},
	rules.RelaySameDomain:   {rules.CategoryProtocol: 12},
	rules.RelayFormerDomain: {rules.CategoryProtocol: 1},
	rules.TooManyErrors:     {rules.CategoryProtocol: 20},
	rules.ProtocolError:     {rules.CategoryProtocol: 10},
	rules.MissingPTR:        {rules.CategoryProtocol: 1},
	rules.PTRRejected:       {rules.CategoryProtocol: 1},
	rules.HeloRejected:      {rules.CategoryProtocol: 1},
	rules.SenderRejected:    {rules.CategoryProtocol: 1},
	rules.RateLimit:         {rules.CategoryProtocol: 0.5},
	rules.AuthNotOffered:    {rules.CategoryProtocol: 2},
	rules.CustomWeight:      {rules.CategoryProtocol: 1},
	rules.ViolationForgiven: {rules.CategoryProtocol: -1},

	rules.AuthBeforeTLS:     {rules.CategoryBruteForce: 2},
	rules.FailedLogin:       {rules.CategoryBruteForce: 15},
	rules.FailedLoginNoName: {rules.CategoryBruteForce: 0.7},
	rules.RapidLoginRetry:   {rules.CategoryBruteForce: 5},
	rules.LoginSuccess:      {rules.CategoryBruteForce: -20},
	rules.MistypedPassword:  {rules.CategoryBruteForce: -15},

	rules.PeerScore:                 {rules.CategoryDictionary: 1, rules.CategorySpam: 1, rules.CategoryProtocol: 1},
	rules.MessageAccepted:           {rules.CategoryDictionary: -24, rules.CategorySpam: -20, rules.CategoryProtocol: -15},
	rules.AcceptedAwaitingRecipient: {rules.CategoryDictionary: -8, rules.CategorySpam: -20},
	rules.NewRecipient:              {rules.CategoryDictionary: -24, rules.CategoryProtocol: -15},
	rules.SameRecipient:             {rules.CategoryDictionary: 24, rules.CategoryProtocol: 15},
	rules.RegularRecipient:          {rules.CategoryDictionary: 22, rules.CategoryProtocol: 14},
	rules.CreditRevoked:             {rules.CategoryDictionary: 24, rules.CategorySpam: 20, rules.CategoryProtocol: 15},
}

// defaultPoints returns the points that a decoder assumes for r if the encoded summary omits them.
func (r *SummaryRule) defaultPoints(c rules.Category) int {
	if r.Rule >= rules.Count {
		return 0
	}
	return roundPoints(impliedPoints[r.Rule][c] * float32(r.Times))
}

// pointsWithoutDecay returns the initial score plus the points of all rules.
func (sm *Summary) pointsWithoutDecay() int {
	sum := sm.Initial
	for _, r := range sm.Rules {
		sum += r.Points
	}
	return sum
}

func roundPoints(points float32) int { return int(math.Round(float64(min(max(points, -1e9), 1e9)))) }

// Encode returns the summary in the encoding that the block table stores. It omits trailing rules if the result would
// exceed block.MaxGrounds bytes.
func (sm *Summary) Encode() block.Grounds {
	switch {
	case sm.BruteForceSources > 0:
		return block.Grounds(binary.AppendUvarint([]byte{summaryFormBruteForce}, uint64(sm.BruteForceSources)))
	case sm.Offenders > 0:
		return block.Grounds(binary.AppendUvarint([]byte{summaryFormNetwork}, uint64(sm.Offenders)))
	case sm.Points == 0:
		return ""
	}
	lists := sm.Lists[:min(len(sm.Lists), maxSummaryLists)]
	head := byte(sm.Category) | byte(len(lists))<<3
	points := binary.AppendUvarint(nil, uint64(max(0, sm.Points)))
	var rest []byte
	if sm.Initial != 0 {
		head |= flagHasInitialScore
		rest = binary.AppendVarint(rest, int64(sm.Initial))
	}
	for _, l := range lists {
		rest = binary.AppendUvarint(rest, uint64(l))
	}
	more := sm.Truncated
	for _, r := range sm.Rules {
		at := len(rest)
		rest = binary.AppendUvarint(append(rest, byte(r.Rule)<<1), uint64(r.Times))
		if r.Points != r.defaultPoints(sm.Category) {
			rest[at] |= 1
			rest = binary.AppendVarint(rest, int64(r.Points))
		}
		if 1+len(points)+len(rest) > block.MaxGrounds {
			rest = rest[:at]
			more = true
			break
		}
	}
	if more {
		head |= flagTruncated
	}
	if more || sm.Points != sm.pointsWithoutDecay() {
		head |= flagHasPoints
	} else {
		points = nil
	}
	return block.Grounds(slices.Concat([]byte{head}, points, rest))
}

var errMalformedSummary = errors.New("malformed block evidence")

// DecodeSummary decodes the output of Encode. The input may come from a peer and is not trusted.
func DecodeSummary(s block.Grounds) (g Summary, err error) {
	b := []byte(s)
	bad := s == ""
	number := func() int {
		v, n := binary.Uvarint(b)
		bad = bad || n <= 0 || v > 1e9
		if bad {
			return 0
		}
		b = b[n:]
		return int(v)
	}
	signed := func() int {
		v, n := binary.Varint(b)
		bad = bad || n <= 0 || v < -1e9 || v > 1e9
		if bad {
			return 0
		}
		b = b[n:]
		return int(v)
	}
	if bad {
		return g, errMalformedSummary
	}
	head := b[0]
	b = b[1:]
	switch form := head & 7; {
	case form == summaryFormBruteForce:
		g.BruteForceSources = max(1, number())
	case form == summaryFormNetwork:
		g.Offenders = max(1, number())
	case form >= byte(rules.NumCategories):
		bad = true
	default:
		g.Category = rules.Category(form)
		g.Truncated = head&flagTruncated != 0
		if head&flagHasPoints != 0 {
			g.Points = number()
		}
		if head&flagHasInitialScore != 0 {
			g.Initial = signed()
		}
		for range head >> 3 & maxSummaryLists {
			g.Lists = append(g.Lists, uint16(min(number(), math.MaxUint16)))
		}
		for !bad && len(b) > 0 {
			r := SummaryRule{Rule: rules.Rule(b[0] >> 1)}
			hasPoints := b[0]&1 != 0
			b = b[1:]
			r.Times = number()
			if hasPoints {
				r.Points = signed()
			} else {
				r.Points = r.defaultPoints(g.Category)
			}
			if r.Rule == rules.None || r.Rule >= rules.Count { // this rule number is unknown, so it comes from a later release
				g.Truncated = true
				continue
			}
			g.Rules = append(g.Rules, r)
		}
	}
	if bad {
		return Summary{}, errMalformedSummary
	}
	if head&flagHasPoints == 0 {
		g.Points = max(0, g.pointsWithoutDecay())
	}
	return g, nil
}

// IsMainlyForStalls reports whether stalled sessions, and not a storm or the mail server's rate limits, have led to a
// block for a flood. That is assumed if the summary has no rules.
func (sm *Summary) IsMainlyForStalls() bool {
	return len(sm.Rules) == 0 || slices.Contains(stallRules, sm.Rules[0].Rule)
}

const maxReasonRules = 3

// Reason names the three rules that contributed the most points, such as "unknown-recipient 12x, trap 1x". It omits
// rules that only cancel credit.
func (sm *Summary) Reason() string {
	if sm.BruteForceSources > 0 {
		return "guessed-account"
	}

	var parts []string
	for _, r := range sm.Rules[:min(maxReasonRules, len(sm.Rules))] {
		if !r.isPenalty() {
			break
		}

		part := r.Rule.String()
		if r.Times > 0 {
			part += " " + strconv.Itoa(r.Times) + "x"
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ", ")
}

// Breakdown returns the points of the summary's category, itemized by rule.
func (sm *Summary) Breakdown() Breakdown {
	s := Breakdown{Category: sm.Category.String(), Points: float64(sm.Points), Initial: float64(sm.Initial)}
	left := sm.Points - sm.Initial
	for _, r := range sm.Rules {
		s.Rules = append(s.Rules, BreakdownItem{r.Rule.String(), uint32(r.Times), float64(r.Points)})
		left -= r.Points
	}
	s.Decayed = float64(left)
	s.isTruncated = sm.Truncated
	return s
}

// Describe returns the summary in human-readable form. See [Breakdown.Describe].
func (sm *Summary) Describe() string {
	switch {
	case sm.BruteForceSources > 0:
		return "failed login to an account under distributed brute force from about " + strconv.Itoa(sm.BruteForceSources) + " IP addresses"
	case sm.Offenders > 0:
		return strconv.Itoa(sm.Offenders) + " offending hosts or subnets in this network"
	case sm.Points == 0:
		return ""
	}
	return sm.Breakdown().Describe()
}
