package traffic

import "net/netip"

// Habits is the former name of [NewRandomized].
//
// Deprecated: Use NewRandomized.
func Habits(o RandomizedOptions) (*Log, error) {
	return NewRandomized(o)
}

// HabitOptions is the former name of [RandomizedOptions].
//
// Deprecated: Use RandomizedOptions.
type HabitOptions = RandomizedOptions

// Area is the former name of [SourcePrefix].
//
// Deprecated: Use SourcePrefix.
func Area(a netip.Addr) netip.Prefix {
	return SourcePrefix(a)
}

// Door is the former name of [Firewall].
//
// Deprecated: Use Firewall.
type Door = Firewall

// Behind is the former name of [Log.WithFirewall].
//
// Deprecated: Use WithFirewall.
func (l *Log) Behind(fw Firewall) *Log {
	return l.WithFirewall(fw)
}

// Late is the former name of [Delay].
//
// Deprecated: Use Delay.
type Late = Delay
