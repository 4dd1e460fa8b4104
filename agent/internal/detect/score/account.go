package score

import (
	"encoding/json"
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Evidence explains a verdict.
type Evidence struct {
	Score     float64 `json:"score"` // points of the charge
	Threshold float64 `json:"threshold"`
	Counts    Counts  `json:"counts"`           // events since the source began to offend
	Accepted  uint32  `json:"accepted"`         // messages, without refused spam; halves every 7 days
	Logins    uint32  `json:"logins,omitempty"` // counts each user once a day; halves too
	Parts     int     `json:"parts,omitempty"`  // of a /24, /56 or /48: the hosts, /64s or /56s that offended
	Names     int     `json:"names,omitempty"`  // different login names that failed
	Lists     string  `json:"lists,omitempty"`  // what DNS lists say, if they led to the verdict
	// ListNumbers are those that have points against the source, by [dnslist.ListNumber].
	ListNumbers []uint16  `json:"list_numbers,omitempty"`
	First       time.Time `json:"first,omitzero"` // first and last offence, whole seconds
	Last        time.Time `json:"last,omitzero"`
	// GuessedFrom is from about how many addresses somebody guesses the password of an account. It is set if the source failed there, and
	// that alone led to the verdict.
	GuessedFrom int `json:"guessed_from,omitempty"`

	sheet sheet
}

// Counts is a number of events per kind; 65535 means that many or more. In JSON it is an object of kind names.
type Counts [maillog.NumKinds]uint32

// MarshalJSON leaves out the zeroes.
func (c Counts) MarshalJSON() ([]byte, error) {
	m := make(map[string]uint32)
	for k, n := range c {
		if n > 0 {
			m[maillog.Kind(k).String()] = n
		}
	}
	return json.Marshal(m)
}

// UnmarshalJSON reads what MarshalJSON wrote and ignores kinds it does not know.
func (c *Counts) UnmarshalJSON(b []byte) error {
	var m map[string]uint32
	if err := json.Unmarshal(b, &m); err != nil {
		return err
	}
	*c = Counts{}
	for name, n := range m {
		if k, ok := maillog.ParseKind(name); ok {
			c[k] = n
		}
	}
	return nil
}

var kindWords = [maillog.NumKinds][2]string{
	maillog.Connect:          {"connection", "connections"},
	maillog.UnknownRecipient: {"unknown recipient", "unknown recipients"},
	maillog.DNSBLReject:      {"DNSBL rejection", "DNSBL rejections"},
	maillog.DNSListed:        {"listing by DNS lists", "listings by DNS lists"},
	maillog.RelayDenied:      {"relay attempt", "relay attempts"},
	maillog.AuthFailure:      {"failed login", "failed logins"},
	maillog.NoRDNS:           {"connection without reverse name", "connections without reverse name"},
	maillog.HeloReject:       {"bad HELO", "bad HELOs"},
	maillog.SenderReject:     {"bad sender", "bad senders"},
	maillog.Pregreet:         {"early talk", "early talks"},
	maillog.ProtocolError:    {"protocol error", "protocol errors"},
	maillog.TooManyErrors:    {"session with too many errors", "sessions with too many errors"},
	maillog.RateLimit:        {"rate limit hit", "rate limit hits"},
	maillog.Greylisted:       {"greylisting", "greylistings"},
	maillog.SpamReject:       {"spam rejection", "spam rejections"},
	maillog.LostConnection:   {"lost connection", "lost connections"},
	maillog.Trap:             {"trap hit", "trap hits"},
	maillog.Complaint:        {"complaint", "complaints"},
}

// Words returns the evidence as people read it: "52 unknown recipients, 0 accepted, in 41 s".
func (e *Evidence) Words() string {
	b := make([]byte, 0, 128)
	say := func(before string, n int64, after string) {
		b = append(strconv.AppendInt(append(b, before...), n, 10), after...)
	}
	if e.Parts > 0 {
		say("", int64(e.Parts), " parts of it offend: ")
	}
	for k, n := range e.Counts {
		w := kindWords[k]
		if n == 0 || w[0] == "" {
			continue
		}
		say("", int64(n), " ")
		if n == 1 {
			b = append(b, w[0]...)
		} else {
			b = append(b, w[1]...)
		}
		if maillog.Kind(k) == maillog.AuthFailure && e.Names > 0 {
			if e.Names == 1 {
				b = append(b, " (1 name)"...)
			} else {
				say(" (", int64(e.Names), " names)")
			}
		}
		b = append(b, ", "...)
	}
	if e.GuessedFrom > 0 {
		say("on an account that is guessed from about ", int64(e.GuessedFrom), " addresses, ")
	}
	say("", int64(e.Accepted), " accepted")
	if e.Logins > 0 {
		say(", ", int64(e.Logins), " logins")
	}
	if e.Lists != "" {
		b = append(append(b, ", listed by "...), e.Lists...)
	}
	if !e.First.IsZero() {
		b = append(append(b, ", in "...), roughly(e.Last.Sub(e.First))...)
	}
	return string(b)
}

// roughly prints a duration in whole seconds, minutes or hours.
func roughly(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	default:
		return fmt.Sprintf("%d h", int(d.Hours()))
	}
}

// Account is what is known about a source.
type Account struct {
	Prefix   netip.Prefix `json:"prefix"`
	Evidence Evidence     `json:"evidence"`         // as of the time of the question
	Cause    block.Cause  `json:"cause"`            // of a block, if there were one; none without offences
	Repeat   int          `json:"repeat"`           // blocks so far
	Spared   string       `json:"spared,omitempty"` // why a block would hurt others
}

// Lookup returns what is known at now about the source that a belongs to. It changes nothing.
func (s *Scorer) Lookup(a netip.Addr, now time.Time) (Account, bool) {
	if !a.IsValid() {
		return Account{}, false
	}
	k := s.keys.of(a)
	_, rec, l := s.sources.get(k)
	if rec == nil {
		return Account{}, false
	}
	r, sec := *rec, unix(now)
	s.rules.forward(&r, sec, sec)
	acc := Account{Prefix: s.keys.prefix(k), Repeat: int(r.repeat), Spared: s.whyHurts(k, block.ScopeMX, sec)}
	s.evidence(k, &r, l, &acc.Evidence)
	if c, points := s.score(k, &r, r.worstCharge()); points > 0 {
		acc.Cause = s.cause(k, &r, l, c)
	}
	return acc, true
}

// worstCharge is the charge with the highest balance.
func (r *record) worstCharge() (best Charge) {
	for c := range numCharges {
		if r.balance[c] > r.balance[best] {
			best = c
		}
	}
	if r.listed > r.balance[best] {
		return Spams
	}
	return best
}

// evidence explains the balances of r.
func (s *Scorer) evidence(k key, r *record, l *ledger, e *Evidence) {
	_, score := s.score(k, r, r.worstCharge())
	*e = Evidence{Score: max(0, score), Threshold: s.cfg.Threshold, Accepted: r.messages(), Logins: r.logins()}
	e.sheet = sheet{rows: &s.rules.rows, balance: r.balance, listed: r.listed}
	e.sheet.peers = float32(s.peers.points(k, r.at))
	if l != nil {
		e.add(l)
		e.sheet.ledger = *l
	} else {
		e.sheet.ledger.start = r.balance
	}
	if c, points := s.complaints.of(k, r.at); c.reporters > 0 {
		e.complained(&c, points, points > 0 && !c.trusted && score == points)
	}
}

// messages is how many accepted messages speak for a source. Refused spam is taken off.
func (r *record) messages() uint32 {
	if b := min(r.balance[Spams], r.balance[Guesses]/1.2); b < 0 {
		return uint32(max(1, math.Round(float64(b)/float64(rows[accepted].points[Spams]))))
	}
	return 0
}

// logins returns the credit for successful logins, in users and days. Failed logins are subtracted.
func (r *record) logins() uint32 {
	if b := r.balance[Passwords]; b < 0 {
		return uint32(max(1, math.Round(float64(b)/float64(rows[login].points[Passwords]))))
	}
	return 0
}
