package score

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/binread"
)

// A Summary explains why a block was made. It is stored and replicated with every block, so its encoding is compact: it
// omits the numbers that the decoder can compute. Numbers are varints (encoding/binary), which are unsigned unless
// noted.
//
// The first byte is the head. From the lowest bit, it holds the form (3 bits), the number of DNSBLs (2 bits) and the
// three flags below. The form determines what follows:
//
//	form 0 to 3  a block for a score; the form is its category
//	               total points, if flagHasPoints is set; otherwise they are the sum of the other points
//	               initial score (signed), if flagHasInitialScore is set
//	               the number of each DNSBL
//	               for each rule, up to the end of the input:
//	                 one byte with the rule's number, shifted left by one, and flagRuleHasPoints
//	                 the number of times that the rule matched
//	                 its points (signed), if flagRuleHasPoints is set; otherwise they follow from impliedPoints
//	form 4       approximate number of addresses in a brute-force attack on the same account
//	form 5       number of offending hosts or subnets in a network
//
// For example, a block for ten unknown recipients at their default points takes three bytes: 0x00 0x02 0x0a.
const (
	summaryFormMask       = 7
	summaryFormBruteForce = 4
	summaryFormNetwork    = 5

	summaryListsShift = 3
	maxSummaryLists   = 3

	flagHasInitialScore = 1 << 5
	flagHasPoints       = 1 << 6
	flagTruncated       = 1 << 7

	flagRuleHasPoints = 1 << 0

	// deliveredRule is no scoring rule, but stands for Summary.HasDelivered.
	deliveredRule = 127
	// These stand for the fields of AllowanceResult, and for Summary.WasRejected.
	firewalledRule = 126 // its number of times is the end of the firewall in Unix minutes, or 0
	allowanceRule  = 125 // its number of times is the size of the allowance, or 0
	rejectedRule   = 124
	mailServerRule = 123
	namedRule      = 122 // stands for Summary.HasName

	maxSummaryNumber = 1e9
)

// impliedPoints holds the points that the Summary encoding assumes for one match of each rule, so that it can omit
// them. Stored blocks and peers rely on these values, so they must stay the same even if rules.Defaults changes.
// Rules that are not listed imply zero points.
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

	rules.PeerScore: {rules.CategoryDictionary: 1, rules.CategorySpam: 1, rules.CategoryProtocol: 1},

	rules.MessageAccepted: {rules.CategoryDictionary: -24, rules.CategorySpam: -20, rules.CategoryProtocol: -15},
	rules.CreditRevoked:   {rules.CategoryDictionary: 24, rules.CategorySpam: 20, rules.CategoryProtocol: 15},

	rules.AcceptedAwaitingRecipient: {rules.CategoryDictionary: -8, rules.CategorySpam: -20},
	rules.NewRecipient:              {rules.CategoryDictionary: -24, rules.CategoryProtocol: -15},
	rules.SameRecipient:             {rules.CategoryDictionary: 24, rules.CategoryProtocol: 15},
	rules.RegularRecipient:          {rules.CategoryDictionary: 22, rules.CategoryProtocol: 14},
}

// defaultPoints returns the points that a decoder assumes for r if the encoded summary omits them.
func (r *SummaryRule) defaultPoints(c rules.Category) int {
	if r.Rule >= rules.Count {
		return 0
	}
	return roundPoints(impliedPoints[r.Rule][c] * float32(r.Times))
}

// Encode returns the summary in the encoding that the block table stores. It omits trailing rules if the result would
// exceed block.MaxGrounds bytes.
func (sm *Summary) Encode() block.Grounds {
	switch {
	case sm.BruteForceSources > 0 && !sm.ExceedsAllowance:
		return block.Grounds(binary.AppendUvarint([]byte{summaryFormBruteForce}, uint64(sm.BruteForceSources)))
	case sm.Offenders > 0:
		return block.Grounds(binary.AppendUvarint([]byte{summaryFormNetwork}, uint64(sm.Offenders)))
	case sm.Points == 0 && !sm.ExceedsAllowance:
		return "" // there is nothing to explain
	}

	lists := sm.Lists[:min(len(sm.Lists), maxSummaryLists)]
	head := byte(sm.Category) | byte(len(lists))<<summaryListsShift
	points := binary.AppendUvarint(nil, uint64(max(0, sm.Points)))

	var body []byte
	if sm.Initial != 0 {
		head |= flagHasInitialScore
		body = binary.AppendVarint(body, int64(sm.Initial))
	}
	for _, list := range lists {
		body = binary.AppendUvarint(body, uint64(list))
	}

	if sm.HasDelivered {
		body = append(body, deliveredRule<<1, 0)
	}
	if sm.HasName {
		body = append(body, namedRule<<1, 0)
	}
	if sm.IsFirewalled {
		minutes := max(0, sm.FirewalledUntil.Unix()+59) / 60
		body = binary.AppendUvarint(append(body, firewalledRule<<1), uint64(minutes))
	}
	if sm.ExceedsAllowance {
		body = binary.AppendUvarint(append(body, allowanceRule<<1), uint64(sm.AllowanceSize))
	}
	if sm.IsMailServer {
		body = append(body, mailServerRule<<1, 0)
	}
	if sm.WasRejected {
		body = append(body, rejectedRule<<1, 0)
	}

	// Append as many rules as fit beside the head and the total points.
	isTruncated := sm.Truncated
	for _, r := range sm.Rules {
		ruleStart := len(body)
		body = append(body, byte(r.Rule)<<1)
		body = binary.AppendUvarint(body, uint64(r.Times))
		if r.Points != r.defaultPoints(sm.Category) {
			body[ruleStart] |= flagRuleHasPoints
			body = binary.AppendVarint(body, int64(r.Points))
		}

		if 1+len(points)+len(body) > block.MaxGrounds {
			body = body[:ruleStart]
			isTruncated = true
			break
		}
	}

	if isTruncated {
		head |= flagTruncated
	}
	if isTruncated || sm.Points != sm.pointsWithoutDecay() {
		head |= flagHasPoints
	} else {
		points = nil
	}
	return block.Grounds(slices.Concat([]byte{head}, points, body))
}

var errMalformedSummary = errors.New("malformed block evidence")

// DecodeSummary decodes the output of Encode. The input may come from a peer and is not trusted.
func DecodeSummary(encoded block.Grounds) (Summary, error) {
	in := binread.New([]byte(encoded))
	head := in.Uint8()

	var sm Summary
	switch form := head & summaryFormMask; {
	case form == summaryFormBruteForce:
		sm.BruteForceSources = max(1, readUnsigned(in))
	case form == summaryFormNetwork:
		sm.Offenders = max(1, readUnsigned(in))
	case form < byte(rules.NumCategories):
		sm = readCategoryForm(in, head)
	default:
		in.Failed = true
	}

	if in.Failed {
		return Summary{}, errMalformedSummary
	}
	return sm, nil
}

// readCategoryForm reads a summary that has one of the forms 0 to 3.
func readCategoryForm(in *binread.Reader, head byte) Summary {
	sm := Summary{Category: rules.Category(head & summaryFormMask), Truncated: head&flagTruncated != 0}
	if head&flagHasPoints != 0 {
		sm.Points = readUnsigned(in)
	}
	if head&flagHasInitialScore != 0 {
		sm.Initial = readSigned(in)
	}
	numLists := head >> summaryListsShift & maxSummaryLists // the maximum is also the mask of the two bits
	for range numLists {
		sm.Lists = append(sm.Lists, uint16(min(readUnsigned(in), math.MaxUint16)))
	}

	for !in.Failed && len(in.Rest) > 0 {
		switch r := readSummaryRule(in, sm.Category); {
		case r.Rule == deliveredRule:
			sm.HasDelivered = true
		case r.Rule == namedRule:
			sm.HasName = true
		case r.Rule == firewalledRule:
			sm.IsFirewalled = true
			if r.Times > 0 {
				sm.FirewalledUntil = time.Unix(int64(r.Times)*60, 0)
			}
		case r.Rule == allowanceRule:
			sm.ExceedsAllowance = true
			sm.AllowanceSize = r.Times
		case r.Rule == mailServerRule:
			sm.IsMailServer = true
		case r.Rule == rejectedRule:
			sm.WasRejected = true
		case r.Rule == rules.None || r.Rule >= rules.Count:
			sm.Truncated = true // the rule comes from a later release
		default:
			sm.Rules = append(sm.Rules, r)
		}
	}

	if head&flagHasPoints == 0 {
		sm.Points = max(0, sm.pointsWithoutDecay())
	}
	return sm
}

// readSummaryRule reads one rule of a summary in category c.
func readSummaryRule(in *binread.Reader, c rules.Category) SummaryRule {
	first := in.Uint8()
	r := SummaryRule{Rule: rules.Rule(first >> 1), Times: readUnsigned(in)}
	if first&flagRuleHasPoints != 0 {
		r.Points = readSigned(in)
	} else {
		r.Points = r.defaultPoints(c)
	}
	return r
}

// readUnsigned reads a number, which must not exceed maxSummaryNumber.
func readUnsigned(in *binread.Reader) int {
	n := in.Uvarint()
	in.Require(n <= maxSummaryNumber)
	return int(n)
}

// readSigned is like readUnsigned, for a number that may be negative.
func readSigned(in *binread.Reader) int {
	n := in.Varint()
	in.Require(-maxSummaryNumber <= n && n <= maxSummaryNumber)
	return int(n)
}
