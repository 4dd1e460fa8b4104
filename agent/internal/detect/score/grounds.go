package score

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strconv"

	"github.com/mxshield/mxshield/agent/block"
)

// Grounds are what all nodes of a cluster hear of the Evidence for a block: the charge with its points, the rules behind it, and the
// numbers of DNS lists. There is no text in them. In a table of blocks they have this form, in unsigned varints (encoding/binary) or,
// where it says zigzag, in signed ones:
//
//	form (3 bits), number of lists (2 bits), has before (1 bit), has points (1 bit), more (1 bit), in one byte
//	form 0 to 3   points | before, zigzag | { list } | { rule (7 bits), has points (1 bit) | times | points, zigzag }
//	form 4        about how many addresses guess the password of the same account
//	form 5        how many parts of a network offend
//
// The form is also the charge. Without points, they are the sum of the rest. A rule without points has those
// of impliedPoints.
type Grounds struct {
	Charge Charge
	Points int      // of the charge
	Before int      // of these, when the source began to offend
	Rules  []Ground // those that speak most against the source first
	More   bool     // other rules counted too
	Lists  []uint16 // the DNS lists that name the source, if that counted; see dnslist.ListByNumber

	// One of these is set if that led to the block, and nothing above.
	GuessedFrom int // from about how many addresses somebody guesses the password of an account
	Parts       int // how many parts of a network offend
}

// A Ground is what one rule added to the points of the charge.
type Ground struct {
	Rule   Rule
	Times  int // 0: it has no number, such as what other nodes say
	Points int
}

const (
	formGuessed = 4
	formNetwork = 5
	hasBefore   = 1 << 5
	hasPoints   = 1 << 6
	hasMore     = 1 << 7
	maxLists    = 3
)

// Grounds returns what other nodes hear of the evidence.
func (e *Evidence) Grounds() (g Grounds) {
	switch x := &e.sheet; {
	case e.GuessedFrom > 0:
		g.GuessedFrom = e.GuessedFrom
	case e.Parts > 0:
		g.Parts = e.Parts
	case x.rows != nil:
		c := x.worst(Passwords)
		g.Charge, g.Points, g.Before = c, round(x.of(c)+x.fromPeers(c)), round(x.ledger.start[c])
		for i := range numRules {
			if worth, times := x.worth(i, c); worth != 0 {
				g.Rules = append(g.Rules, Ground{i, times, round(worth)})
			}
		}
		slices.SortStableFunc(g.Rules, func(a, b Ground) int {
			if accuses := a.accuses(); accuses != b.accuses() {
				if accuses {
					return -1
				}
				return 1
			}
			return cmp.Compare(b.Points, a.Points)
		})
		if slices.ContainsFunc(g.Rules, func(r Ground) bool { return r.Rule == listed }) {
			g.Lists = e.ListNumbers[:min(len(e.ListNumbers), maxLists)]
		}
	}
	return g
}

// worth returns the points that a rule added to a charge, and how often it counted.
func (x *sheet) worth(i Rule, c Charge) (points float32, times int) {
	times = int(x.ledger.times[i])
	points = x.rows[i].points[c] * float32(times)
	switch {
	case i == elsewhere:
		return x.fromPeers(c), 0
	case i == listed && c == Spams:
		points += x.listed
	case i == complaint && c == Spams:
		return x.complaints, int(x.complainers)
	}
	return points, times
}

// accuses reports whether the rule speaks against the source, and does not only take back credit.
func (r *Ground) accuses() bool {
	return r.Points > 0 && (r.Rule >= numRules || rows[r.Rule].cause != block.NoCause)
}

// impliedPoints are the points that the encoding leaves out. Stored blocks and older peers rely on them, so they stay
// those of release 0.3.0 when the table of rules changes. A rule that is not listed implies none.
var impliedPoints = [numRules][numCharges]float32{
	unknownRecipient: on(Guesses, 10), unknownBesideGood: on(Guesses, 5), unknownFormer: on(Guesses, 3),
	unknownToBounce: on(Guesses, 0.5), unknownFromFriend: on(Guesses, 0.5), unknownInRush: on(Guesses, 5),
	trap: on(Guesses, 1000), hammersRecipient: on(Guesses, 5), namedLate: on(Guesses, 8),

	spam: on(Spams, 10), listed: on(Spams, 1), complaint: on(Spams, 5),

	talksFirst: on(NoServer, 50), relay: on(NoServer, 25), relaySameDomain: on(NoServer, 12),
	relayFormer: on(NoServer, 1), tooManyErrors: on(NoServer, 20), protocolError: on(NoServer, 10),
	noReverseName: on(NoServer, 1), nameRefused: on(NoServer, 1), greetingRefused: on(NoServer, 1),
	senderRefused: on(NoServer, 1), overLimit: on(NoServer, 0.5), loginNotOffered: on(NoServer, 2),
	weighted: on(NoServer, 1), forgiven: on(NoServer, -1),

	loginTooEarly: on(Passwords, 2), wrongLogin: on(Passwords, 15), wrongLoginNameless: on(Passwords, 0.7),
	hammersName: on(Passwords, 5), login: on(Passwords, -20), mistyped: on(Passwords, -15),

	elsewhere:       {Guesses: 1, Spams: 1, NoServer: 1},
	accepted:        {Guesses: -24, Spams: -20, NoServer: -15},
	acceptedUnnamed: {Guesses: -8, Spams: -20},
	newReader:       {Guesses: -24, NoServer: -15},
	sameReader:      {Guesses: 24, NoServer: 15},
	regularReader:   {Guesses: 22, NoServer: 14},
	takenBack:       {Guesses: 24, Spams: 20, NoServer: 15},
}

// usual returns the points that the encoding implies for r.
func (r *Ground) usual(c Charge) int {
	if r.Rule >= numRules {
		return 0
	}
	return round(impliedPoints[r.Rule][c] * float32(r.Times))
}

// sum returns what the points are if nothing has faded.
func (g *Grounds) sum() int {
	sum := g.Before
	for _, r := range g.Rules {
		sum += r.Points
	}
	return sum
}

func round(points float32) int { return int(math.Round(float64(min(max(points, -1e9), 1e9)))) }

// Short returns the grounds in the form for the table of blocks. Rules that do not fit are left out.
func (g *Grounds) Short() block.Grounds {
	switch {
	case g.GuessedFrom > 0:
		return block.Grounds(binary.AppendUvarint([]byte{formGuessed}, uint64(g.GuessedFrom)))
	case g.Parts > 0:
		return block.Grounds(binary.AppendUvarint([]byte{formNetwork}, uint64(g.Parts)))
	case g.Points == 0:
		return ""
	}
	lists := g.Lists[:min(len(g.Lists), maxLists)]
	head, points := byte(g.Charge)|byte(len(lists))<<3, binary.AppendUvarint(nil, uint64(max(0, g.Points)))
	var rest []byte
	if g.Before != 0 {
		head |= hasBefore
		rest = binary.AppendVarint(rest, int64(g.Before))
	}
	for _, l := range lists {
		rest = binary.AppendUvarint(rest, uint64(l))
	}
	more := g.More
	for _, r := range g.Rules {
		at := len(rest)
		rest = binary.AppendUvarint(append(rest, byte(r.Rule)<<1), uint64(r.Times))
		if r.Points != r.usual(g.Charge) {
			rest[at] |= 1
			rest = binary.AppendVarint(rest, int64(r.Points))
		}
		if 1+len(points)+len(rest) > block.MaxGrounds {
			rest, more = rest[:at], true
			break
		}
	}
	if more {
		head |= hasMore
	}
	if more || g.Points != g.sum() {
		head |= hasPoints
	} else {
		points = nil
	}
	return block.Grounds(slices.Concat([]byte{head}, points, rest))
}

var errGrounds = errors.New("malformed grounds of a block")

// ReadGrounds reads what Short wrote. Another node may have sent anything.
func ReadGrounds(s block.Grounds) (g Grounds, err error) {
	b, bad := []byte(s), s == ""
	number := func() int {
		v, n := binary.Uvarint(b)
		if bad = bad || n <= 0 || v > 1e9; bad {
			return 0
		}
		b = b[n:]
		return int(v)
	}
	signed := func() int {
		v, n := binary.Varint(b)
		if bad = bad || n <= 0 || v < -1e9 || v > 1e9; bad {
			return 0
		}
		b = b[n:]
		return int(v)
	}
	if bad {
		return g, errGrounds
	}
	head := b[0]
	b = b[1:]
	switch form := head & 7; {
	case form == formGuessed:
		g.GuessedFrom = max(1, number())
	case form == formNetwork:
		g.Parts = max(1, number())
	case form >= byte(numCharges):
		bad = true
	default:
		if g.Charge, g.More = Charge(form), head&hasMore != 0; head&hasPoints != 0 {
			g.Points = number()
		}
		if head&hasBefore != 0 {
			g.Before = signed()
		}
		for range head >> 3 & maxLists {
			g.Lists = append(g.Lists, uint16(min(number(), math.MaxUint16)))
		}
		for !bad && len(b) > 0 {
			r := Ground{Rule: Rule(b[0] >> 1)}
			hasPoints := b[0]&1 != 0
			b = b[1:]
			if r.Times = number(); hasPoints {
				r.Points = signed()
			} else {
				r.Points = r.usual(g.Charge)
			}
			if r.Rule == noRule || r.Rule >= numRules { // of a later release
				g.More = true
				continue
			}
			g.Rules = append(g.Rules, r)
		}
	}
	if bad {
		return Grounds{}, errGrounds
	}
	if head&hasPoints == 0 {
		g.Points = max(0, g.sum())
	}
	return g, nil
}

// Reason names the three rules that gave the charge most of its points: "unknown-recipient 12x, trap 1x". Rules that only take back
// credit are left out.
func (g *Grounds) Reason() string {
	if g.GuessedFrom > 0 {
		return "guessed-account"
	}
	b := make([]byte, 0, 64)
	for i := range g.Rules[:min(3, len(g.Rules))] {
		r := &g.Rules[i]
		if !r.accuses() {
			break
		}
		if len(b) > 0 {
			b = append(b, ", "...)
		}
		if b = append(b, r.Rule.String()...); r.Times > 0 {
			b = append(strconv.AppendUint(append(b, ' '), uint64(r.Times), 10), 'x')
		}
	}
	return string(b)
}

// Sum explains the points of the charge.
func (g *Grounds) Sum() Sum {
	s := Sum{Charge: g.Charge.String(), Points: float64(g.Points), Before: float64(g.Before)}
	left := g.Points - g.Before
	for _, r := range g.Rules {
		s.Rules = append(s.Rules, Item{r.Rule.String(), uint32(max(1, r.Times)), float64(r.Points)})
		left -= r.Points
	}
	if !g.More {
		s.Faded = float64(left)
	}
	return s
}

// Words returns the grounds as people read them: "guesses recipients, 100 points: unknown-recipient 12x +120, faded -20".
func (g *Grounds) Words() string {
	switch {
	case g.GuessedFrom > 0:
		return "failed on an account that is guessed from about " + strconv.Itoa(g.GuessedFrom) + " addresses"
	case g.Parts > 0:
		return strconv.Itoa(g.Parts) + " parts of it offend"
	case g.Points == 0:
		return ""
	case g.More:
		return g.Sum().Words() + ", and more"
	}
	return g.Sum().Words()
}
