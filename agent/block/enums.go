package block

import (
	"fmt"
	"slices"
	"strings"
)

// Kind is the action that an entry applies to its prefix.
type Kind uint8

const (
	// Block drops packets from the prefix.
	Block Kind = iota + 1
	// Allow exempts the prefix from blocking, unless a more specific manual block applies.
	Allow
	// Clear is an unblock record. For the addresses it covers, it cancels older blocks and automatic blocks created
	// during its grace period. A lift cancels fewer blocks; see Entry.IsLift.
	Clear
	// Disallow cancels allows of exactly its prefix whose timestamp is not newer than its own.
	Disallow
	// OriginClear voids all earlier entries of one node, which is named in Entry.Target. An entry of this kind has no
	// prefix.
	OriginClear
)

var kindNames = [...]string{
	Block:       "block",
	Allow:       "allow",
	Clear:       "clear",
	Disallow:    "disallow",
	OriginClear: "origin_clear",
}

func (k Kind) String() string { return enumName(kindNames[:], uint8(k)) }

// MarshalText returns the name of the kind.
func (k Kind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText accepts the names that String prints.
func (k *Kind) UnmarshalText(b []byte) error {
	return parseEnumName((*uint8)(k), kindNames[:], "kind", b)
}

// Cause is the reason for a block: the category of offence that contributed the most points.
type Cause uint8

// These are the causes of blocks. Entries that are not blocks have NoCause.
const (
	NoCause Cause = iota
	Dictionary
	DNSBL
	RelayProbe
	AuthBrute
	Trap
	Complaint
	ProtocolAbuse
	Flood
	Feed
	Manual
)

var causeNames = [...]string{
	NoCause:       "none",
	Dictionary:    "dictionary",
	DNSBL:         "dnsbl",
	RelayProbe:    "relay_probe",
	AuthBrute:     "auth_brute",
	Trap:          "trap",
	Complaint:     "complaint",
	ProtocolAbuse: "protocol_abuse",
	Flood:         "flood",
	Feed:          "feed",
	Manual:        "manual",
}

// Causes returns all causes of blocks.
func Causes() []Cause {
	list := make([]Cause, 0, Manual)
	for c := Dictionary; c <= Manual; c++ {
		list = append(list, c)
	}
	return list
}

func (c Cause) String() string { return enumName(causeNames[:], uint8(c)) }

// MarshalText returns the name of the cause.
func (c Cause) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText accepts the names that String prints.
func (c *Cause) UnmarshalText(b []byte) error {
	return parseEnumName((*uint8)(c), causeNames[:], "cause", b)
}

// Scope returns the ports that a block with this cause closes. A block for an offence on the MX ports leaves the
// submission ports open, because legitimate users who submit mail from home are often on DNSBLs too, or share an
// address with an infected host.
func (c Cause) Scope() Scope {
	switch c {
	case AuthBrute, Manual:
		return ScopeAll
	default:
		return ScopeMX
	}
}

// Scope is a bit set of the groups of protected ports that a block closes.
type Scope uint8

const (
	// ScopeNone closes no ports. In the kernel it creates an exception inside a wider block.
	ScopeNone Scope = 0
	// ScopeMX closes the ports on which other mail servers deliver mail (25).
	ScopeMX Scope = 1
	// ScopeSubmission stands for the submission ports (465, 587) alone. Blocks never use it; it describes a DNS-based
	// allowlist entry that keeps only these ports open.
	ScopeSubmission Scope = 2
	// ScopeAll closes the MX ports, the submission ports, and those of IMAP, POP3 and ManageSieve.
	ScopeAll Scope = 3
)

var scopeNames = [...]string{ScopeNone: "none", ScopeMX: "mx", ScopeSubmission: "submission", ScopeAll: "all"}

func (s Scope) String() string { return enumName(scopeNames[:], uint8(s)) }

// MarshalText returns the name of the scope.
func (s Scope) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText accepts the names that String prints.
func (s *Scope) UnmarshalText(b []byte) error {
	return parseEnumName((*uint8)(s), scopeNames[:], "scope", b)
}

// enumName returns the name of the value i, or a text such as "unknown(12)".
func enumName(names []string, i uint8) string {
	if int(i) < len(names) && names[i] != "" {
		return names[i]
	}
	return fmt.Sprintf("unknown(%d)", i)
}

// parseEnumName stores in *value the index of text in names. typeName appears in the error message.
func parseEnumName(value *uint8, names []string, typeName string, text []byte) error {
	if i := slices.Index(names, string(text)); i >= 0 && len(text) > 0 {
		*value = uint8(i)
		return nil
	}

	valid := slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n == "" })
	return fmt.Errorf("unknown %s %q (valid values: %s)", typeName, text, strings.Join(valid, ", "))
}
