package dnsallow

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"blitiri.com.ar/go/spf"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// fakeZone is a resolver that serves zone file records by name. Names under .broken.test return SERVFAIL.
type fakeZone map[string][]dns.RR

func newZone(t testing.TB, text string) fakeZone {
	t.Helper()

	zone := fakeZone{}
	parser := dns.NewZoneParser(strings.NewReader(text), "", "")
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		name := strings.ToLower(rr.Header().Name)
		zone[name] = append(zone[name], rr)
	}
	if err := parser.Err(); err != nil {
		t.Fatal(err)
	}
	return zone
}

func (z fakeZone) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	name = strings.ToLower(dns.Fqdn(name))
	if strings.HasSuffix(name, ".broken.test.") {
		return resolve.Answer{}, &resolve.Error{Kind: resolve.ServFail, Name: name, Type: qtype}
	}

	all, ok := z[name]
	a := resolve.Answer{NXDomain: !ok}
	for _, rr := range all {
		if rr.Header().Rrtype == qtype {
			a.Records = append(a.Records, rr)
		}
	}
	a.NoData = ok && len(a.Records) == 0
	return a, nil
}

const spfTestZone = `
$TTL 300
plain.test.      TXT "v=spf1 ip4:192.0.2.0/24 ip4:198.51.100.77/25 ip6:2001:db8:1::/48 -all"
split.test.      TXT "v=spf1 ip4:192.0" ".2.0/24 -all"
other.test.      TXT "google-site-verification=x"
other.test.      TXT "V=SPF1 a mx ~all"
other.test.      A   203.0.113.5
other.test.      AAAA 2001:db8:5::5
other.test.      MX  10 mx.other.test.
other.test.      MX  20 mx2.other.test.
mx.other.test.   A   203.0.113.25
mx2.other.test.  AAAA 2001:db8:5::25
nets.test.       TXT "v=spf1 a:mx.other.test/28 a:mx2.other.test//56 mx:other.test/30//64 -all"
big.test.        TXT "v=spf1 include:_a.big.test include:_b.big.test ?include:_c.big.test -all"
_a.big.test.     TXT "v=spf1 ip4:192.0.2.0/26 ip4:192.0.2.64/26 ~all"
_b.big.test.     TXT "v=spf1 include:_c.big.test ip6:2001:db8:b::/48 ~all"
_c.big.test.     TXT "v=spf1 ip4:198.51.100.0/25 ~all"
redir.test.      TXT "v=spf1 redirect=plain.test"
deadredir.test.  TXT "v=spf1 ip4:192.0.2.1 redirect=void.test"
unused.test.     TXT "v=spf1 ip4:192.0.2.1 -all redirect=plain.test"
minus.test.      TXT "v=spf1 -ip4:192.0.2.128/25 ~ip4:192.0.2.7 ip4:192.0.2.0/24 -all"
minusinc.test.   TXT "v=spf1 -include:_c.big.test ip4:198.51.100.0/24 -all"
late.test.       TXT "v=spf1 ip4:192.0.2.1 -all ip4:192.0.2.2"
loop.test.       TXT "v=spf1 ip4:192.0.2.1 include:loop2.test -all"
loop2.test.      TXT "v=spf1 ip4:192.0.2.2 include:loop.test include:loop2.test redirect=loop.test"
selfredir.test.  TXT "v=spf1 ip4:192.0.2.9 redirect=selfredir.test"
everybody.test.  TXT "v=spf1 ip4:192.0.2.1 +all"
bareall.test.    TXT "v=spf1 all"
wide.test.       TXT "v=spf1 ip4:0.0.0.0/0 ip4:10.0.0.0/8 ip4:172.16.0.0/11 ip4:172.16.0.0/12 ip6:::/0 ip6:2001:db8::/28 ip6:2001:db8::/29 a:mx.other.test/0 -all"
macro.test.      TXT "v=spf1 exists:%{i}._spf.macro.test include:%{l}.macro.test a:%{d} ptr:macro.test -all"
macro.test.      A   203.0.113.9
void.test.       TXT "no spf here"
voids.test.      TXT "v=spf1 a:none1.test a:none2.test a:none3.test mx:none4.test include:none5.test ip4:192.0.2.3 -all"
two.test.        TXT "v=spf1 ip4:192.0.2.1 -all"
two.test.        TXT "v=spf1 ip4:192.0.2.2 -all"
almost.test.     TXT "v=spf10 ip4:192.0.2.1 -all"
junk.test.       TXT "v=spf1 ip4:300.1.1.1 ip4:2001:db8::1 ip6:192.0.2.1 ip4: ip4:192.0.2.1/33 a:/24 a:x.test/99 include: bogus foo:bar - + ip4:192.0.2.5 exp=why.test mod=1 -all"
bad.test.        TXT "v=spf1 ip4:192.0.2.1 include:spf.broken.test -all"
badmx.test.      TXT "v=spf1 ip4:192.0.2.1 mx:x.broken.test -all"
manymx.test.     TXT "v=spf1 mx ip4:192.0.2.8 -all"
`

// spfRecord returns a zone file line with an SPF record. Each term is a string of its own, since a string in a TXT
// record is limited to 255 bytes.
func spfRecord(name string, terms ...string) string {
	return name + `. 300 TXT "v=spf1" " ` + strings.Join(terms, `" " `) + "\"\n"
}

// includes returns the terms that include the n records from prefix0.test on.
func includes(prefix string, n int) (terms []string) {
	for i := range n {
		terms = append(terms, fmt.Sprintf("include:%s%d.test", prefix, i))
	}
	return terms
}

func TestExpandSPFRecords(t *testing.T) {
	text := spfTestZone
	for i := range maxMX + 1 {
		text += fmt.Sprintf("manymx.test. 300 MX %d mx.other.test.%d.test.\n", i, i)
	}

	// Twelve sequential includes exceed the RFC's lookup limit but are expanded. Twelve nested includes are an error.
	text += spfRecord("twelve.test", append(includes("t", 12), "-all")...)
	var twelve []string
	for i := range 12 {
		address := fmt.Sprintf("192.0.2.%d/32", 2*i) // not adjacent, so that the ranges are not merged
		twelve = append(twelve, address)
		text += spfRecord(fmt.Sprintf("t%d.test", i), "ip4:"+address, "-all")
		text += spfRecord(fmt.Sprintf("deep%d.test", i), fmt.Sprintf("include:deep%d.test", i+1), "-all")
	}
	zone := newZone(t, text)

	plain := []string{"192.0.2.0/24", "198.51.100.0/25", "2001:db8:1::/48"} // without the host bits
	for _, tt := range []struct {
		domain   string
		want     []string
		warnings int   // one for each ignored term
		err      error // compared with errors.Is; cmpopts.AnyError matches any error
	}{
		// Valid records.
		{domain: "plain.test", want: plain},
		{domain: "PLAIN.test.", want: plain},
		{domain: "redir.test", want: plain},
		{domain: "split.test", want: []string{"192.0.2.0/24"}},
		{domain: "other.test", want: []string{
			"203.0.113.5/32", "203.0.113.25/32", "2001:db8:5::5/128", "2001:db8:5::25/128",
		}},
		{domain: "nets.test", want: []string{"203.0.113.16/28", "2001:db8:5::/56"}},
		{domain: "big.test", want: []string{"192.0.2.0/25", "198.51.100.0/25", "2001:db8:b::/48"}},
		{domain: "twelve.test", want: twelve},

		// The first matching term decides, so an earlier one can exclude addresses.
		{domain: "minus.test", want: []string{ // 192.0.2.0/25 without 192.0.2.7
			"192.0.2.0/30", "192.0.2.4/31", "192.0.2.6/32", "192.0.2.8/29", "192.0.2.16/28", "192.0.2.32/27",
			"192.0.2.64/26",
		}},
		{domain: "minusinc.test", want: []string{"198.51.100.128/25"}},
		{domain: "late.test", want: []string{"192.0.2.1/32"}},
		{domain: "unused.test", want: []string{"192.0.2.1/32"}},

		// Unusable terms are ignored with a warning.
		{domain: "deadredir.test", want: []string{"192.0.2.1/32"}, warnings: 1},
		{domain: "loop.test", want: []string{"192.0.2.1/32", "192.0.2.2/32"}, warnings: 3},
		{domain: "selfredir.test", want: []string{"192.0.2.9/32"}, warnings: 1},
		{domain: "everybody.test", want: []string{"192.0.2.1/32"}, warnings: 1},
		{domain: "bareall.test", warnings: 1},
		{domain: "wide.test", want: []string{"172.16.0.0/12", "2001:db8::/29"}, warnings: 6},
		{domain: "macro.test", want: []string{"203.0.113.9/32"}, warnings: 3},
		{domain: "voids.test", want: []string{"192.0.2.3/32"}, warnings: 1},
		{domain: "junk.test", want: []string{"192.0.2.5/32"}, warnings: 11},
		{domain: "manymx.test", want: []string{"192.0.2.8/32"}, warnings: 1},

		// These domains have no usable record.
		{domain: "void.test", err: ErrNoSPF},
		{domain: "missing.test", err: ErrNoSPF},
		{domain: "two.test", err: ErrNoSPF},
		{domain: "almost.test", err: ErrNoSPF},
		{domain: "bad.test", err: cmpopts.AnyError},
		{domain: "badmx.test", err: cmpopts.AnyError},
		{domain: "deep0.test", err: errLimitExceeded},
	} {
		got, err := Expand(context.Background(), zone, tt.domain)
		if !cmp.Equal(tt.err, err, cmpopts.EquateErrors()) {
			t.Errorf("Expand(%s) returned error %v, want %v", tt.domain, err, tt.err)
		}
		if err != nil || tt.err != nil {
			continue
		}

		var ranges []string
		for _, p := range got.Ranges {
			ranges = append(ranges, p.String())
		}
		if diff := cmp.Diff(tt.want, ranges); diff != "" {
			t.Errorf("Expand(%s) mismatch (-want +got):\n%s", tt.domain, diff)
		}
		if len(got.Warnings) != tt.warnings {
			t.Errorf("Expand(%s) warned %q, want %d warnings", tt.domain, got.Warnings, tt.warnings)
		}
	}
}

// TestExpandEnforcesLimits uses records that are designed to make the expansion expensive or too large.
func TestExpandEnforcesLimits(t *testing.T) {
	t.Run("too many lookups", func(t *testing.T) {
		// Each record includes twelve others.
		const records = 2 * maxLookups
		var text strings.Builder
		for i := range records {
			var terms []string
			for j := 1; j <= 12; j++ {
				terms = append(terms, fmt.Sprintf("include:n%d.test", (12*i+j)%records))
			}
			text.WriteString(spfRecord(fmt.Sprintf("n%d.test", i), append(terms, "-all")...))
		}

		got, err := Expand(t.Context(), newZone(t, text.String()), "n0.test")
		if err == nil {
			t.Error("Expand succeeded, want an error")
		}
		if got.Lookups > maxLookups+1 {
			t.Errorf("Expand made %d queries, want at most %d", got.Lookups, maxLookups+1)
		}
	})

	t.Run("too many ranges", func(t *testing.T) {
		// Each record stays below maxTerms, but together they exceed maxRanges. No two addresses are adjacent.
		const records, rangesPerRecord = 13, 450
		text := spfRecord("ranges.test", append(includes("r", records), "-all")...)
		for i := range records {
			var terms []string
			for j := range rangesPerRecord {
				terms = append(terms, fmt.Sprintf("ip4:10.%d.%d.%d", i, j/100, 2*(j%100)))
			}
			text += spfRecord(fmt.Sprintf("r%d.test", i), terms...)
		}

		if _, err := Expand(t.Context(), newZone(t, text), "ranges.test"); err == nil {
			t.Errorf("Expand of %d ranges succeeded, want an error", records*rangesPerRecord)
		}
	})

	t.Run("too many addresses", func(t *testing.T) {
		// Sixteen /12s make up 20.0.0.0/8, which is the limit. One more exceeds it.
		var terms []string
		for i := range 16 {
			terms = append(terms, fmt.Sprintf("ip4:20.%d.0.0/12", 16*i))
		}
		terms = append(terms, "ip4:21.0.0.0/12")
		zone := newZone(t, spfRecord("pieces.test", terms...))

		if _, err := Expand(t.Context(), zone, "pieces.test"); err == nil {
			t.Error("Expand of seventeen /12s succeeded, want an error")
		}
	})
}

// oracleResolver serves the test zone to the reference SPF library.
type oracleResolver struct{ z fakeZone }

func (o oracleResolver) LookupTXT(ctx context.Context, name string) (list []string, err error) {
	a, _ := o.z.Lookup(ctx, name, dns.TypeTXT)
	for _, rr := range a.Records {
		list = append(list, strings.Join(rr.(*dns.TXT).Txt, ""))
	}
	return list, notFoundIfEmpty(name, list)
}

func (o oracleResolver) LookupMX(ctx context.Context, name string) (list []*net.MX, err error) {
	a, _ := o.z.Lookup(ctx, name, dns.TypeMX)
	for _, rr := range a.Records {
		list = append(list, &net.MX{Host: rr.(*dns.MX).Mx, Pref: rr.(*dns.MX).Preference})
	}
	return list, notFoundIfEmpty(name, list)
}

func (o oracleResolver) LookupIPAddr(ctx context.Context, name string) (list []net.IPAddr, err error) {
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		a, _ := o.z.Lookup(ctx, name, qtype)
		for _, rr := range a.Records {
			ip, _ := resolve.RecordAddr(rr)
			list = append(list, net.IPAddr{IP: ip.AsSlice()})
		}
	}
	return list, notFoundIfEmpty(name, list)
}

func (o oracleResolver) LookupAddr(context.Context, string) ([]string, error) { return nil, nil }

func notFoundIfEmpty[T any](name string, list []T) error {
	if len(list) == 0 {
		return &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return nil
}

// referencePasses reports whether the reference SPF library lets the address a send mail for the domain.
func referencePasses(t *testing.T, zone fakeZone, domain string, a netip.Addr) bool {
	t.Helper()
	result, err := spf.CheckHostWithSender(a.AsSlice(), "x.test", "u@"+domain,
		spf.WithResolver(oracleResolver{zone}), spf.OverrideLookupLimit(1000), spf.OverrideVoidLookupLimit(1000))
	if result == spf.PermError || result == spf.TempError {
		t.Fatalf("the reference cannot evaluate %s for %s: %v: %v\nzone: %v", domain, a, result, err, zone)
	}
	return result == spf.Pass
}

func containsAddr(ranges []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(a) })
}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// The random records use a few small networks, so that their terms often overlap.

// randomIPv4 returns an address in 198.18.0.0/23.
func randomIPv4(r *rand.Rand) string { return fmt.Sprintf("198.18.%d.%d", r.IntN(2), r.IntN(256)) }

// randomIPv6 returns one of the first four addresses of two /48s.
func randomIPv6(r *rand.Rand) string { return fmt.Sprintf("2001:db8:%x::%x", r.IntN(2), r.IntN(4)) }

// randomPrefixLen4 returns a prefix length from shortest to 32.
func randomPrefixLen4(r *rand.Rand, shortest int) int { return shortest + r.IntN(32-shortest+1) }

func randomPrefixLen6(r *rand.Rand) int { return pick(r, 48, 64, 126, 127, 128) }

// randomTerm returns an SPF term for a record that may have depth levels of includes below it.
func randomTerm(r *rand.Rand, depth int) string {
	qualifier := pick(r, "", "", "", "+", "-", "~", "?")
	switch pick(r, "ip4", "ip4", "ip6", "a", "mx", "include") {
	case "ip4":
		return fmt.Sprintf("%sip4:%s/%d", qualifier, randomIPv4(r), randomPrefixLen4(r, 22))
	case "ip6":
		return fmt.Sprintf("%sip6:%s/%d", qualifier, randomIPv6(r), randomPrefixLen6(r))
	case "a":
		host := pick(r, "h0.test", "h1.test", "h2.test")
		return fmt.Sprintf("%sa:%s/%d//%d", qualifier, host, randomPrefixLen4(r, 24), randomPrefixLen6(r))
	case "mx":
		return fmt.Sprintf("%smx:m.test/%d", qualifier, randomPrefixLen4(r, 24))
	}

	if depth == 0 {
		return "ip4:198.18.3.3"
	}
	return fmt.Sprintf("%sinclude:s%d-%d.test", qualifier, depth-1, r.IntN(2))
}

// randomZoneText returns a zone file with three hosts and four levels of SPF records. The top record is s3-0.test.
func randomZoneText(r *rand.Rand) string {
	text := "m.test. 300 MX 10 h0.test.\nm.test. 300 MX 20 h1.test.\n"
	for i := range 3 {
		text += fmt.Sprintf("h%d.test. 300 A %s\n", i, randomIPv4(r))
		text += fmt.Sprintf("h%d.test. 300 AAAA %s\n", i, randomIPv6(r))
	}

	for depth := range 4 {
		for i := range 2 {
			terms := make([]string, 1+r.IntN(4))
			for j := range terms {
				terms[j] = randomTerm(r, depth)
			}
			last := pick(r, "-all", "~all", "?all", "", "redirect=s0-0.test")
			text += fmt.Sprintf("s%d-%d.test. 300 TXT \"v=spf1 %s %s\"\n", depth, i, strings.Join(terms, " "), last)
		}
	}

	// Starting s0-0.test with -all prevents redirect loops.
	return strings.ReplaceAll(text, "s0-0.test. 300 TXT \"v=spf1 ", "s0-0.test. 300 TXT \"v=spf1 -all ")
}

// TestExpandMatchesReferenceOnRandomRecords compares Expand with an SPF evaluator, using random addresses in and near
// the ranges.
func TestExpandMatchesReferenceOnRandomRecords(t *testing.T) {
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 1))
	for round := range 40 {
		text := randomZoneText(r)
		zone := newZone(t, text)

		expansion, err := Expand(context.Background(), zone, "s3-0.test")
		if err != nil || len(expansion.Warnings) > 0 {
			t.Fatalf("round %d: got error %v and warnings %q, want none\n%s", round, err, expansion.Warnings, text)
		}

		for range 50 {
			a := netip.AddrFrom4([4]byte{198, 18, byte(r.IntN(3)), byte(r.IntN(256))})
			if r.IntN(3) == 0 {
				a = netip.MustParseAddr(fmt.Sprintf("2001:db8:%x::%x", r.IntN(3), r.IntN(6)))
			}

			want := referencePasses(t, zone, "s3-0.test", a)
			if got := containsAddr(expansion.Ranges, a); got != want {
				t.Fatalf("round %d: the ranges contain %s: %t, want %t\n%s", round, a, got, want, text)
			}
		}
	}
}

// randomAddrNear returns an address inside p, or near its first or last address.
func randomAddrNear(r *rand.Rand, p netip.Prefix) netip.Addr {
	// Set a quarter of the host bits.
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		if r.IntN(4) == 0 {
			b[i/8] ^= 1 << (7 - i%8)
		}
	}

	// Move up by a few addresses, or to just below the prefix.
	a, _ := netip.AddrFromSlice(b)
	for range r.IntN(4) {
		a = a.Next()
		if r.IntN(2) == 0 {
			a = p.Addr().Prev()
		}
	}
	return a
}

// TestExpandMatchesReferenceAtRangeEdges compares Expand with an SPF evaluator on 1,000 addresses for each well-formed
// record of spfTestZone. It omits the records that Expand deliberately rejects (+all, overly wide ranges) or cannot
// enumerate (macros).
func TestExpandMatchesReferenceAtRangeEdges(t *testing.T) {
	text := spfTestZone + `
dmacro.test. TXT "v=spf1 a:%{d} mx:%{D} -all"
dmacro.test. A   203.0.113.77
dmacro.test. MX  10 mx2.other.test.
`
	text += spfRecord("twelve.test", append(includes("t", 12), "?all")...)
	for i := range 12 {
		text += fmt.Sprintf("t%d.test. TXT \"v=spf1 -ip4:192.0.2.%d ip4:192.0.2.%d/31 ~all\"\n", i, 4*i+1, 4*i)
	}

	z := newZone(t, text)
	for _, domain := range []string{
		"plain.test", "split.test", "other.test", "nets.test", "big.test", "redir.test", "unused.test",
		"minus.test", "minusinc.test", "late.test", "dmacro.test", "twelve.test",
	} {
		seed := seeds.ForTest(t)
		r := rand.New(rand.NewPCG(seed, 1))
		got, err := Expand(t.Context(), z, domain)
		if err != nil || len(got.Warnings) > 0 || len(got.Ranges) == 0 {
			t.Errorf("Expand(%s) = %+v, %v; want ranges and no warnings", domain, got, err)
			continue
		}

		pass := 0
		for range 1000 {
			a := randomAddrNear(r, pick(r, got.Ranges...))
			want := referencePasses(t, z, domain, a)
			if listed := containsAddr(got.Ranges, a); listed != want {
				t.Fatalf("%s, seed %d: %v contains %s: %t, want %t", domain, seed, got.Ranges, a, listed, want)
			}
			if want {
				pass++
			}
		}
		if pass < 100 || pass > 990 {
			t.Errorf("%s: %d of 1000 addresses pass, want 100 to 990 for a useful sample", domain, pass)
		}
	}
}

// FuzzRecord checks that the expansion of any record stays within its limits and returns no overly wide range.
func FuzzRecord(f *testing.F) {
	for _, s := range []string{
		"v=spf1 ip4:192.0.2.0/24 a mx include:a.test -all",
		"v=spf1 +all",
		"v=spf1 redirect=%{d}",
		"v=spf1 a:%{d}/0//0",
		"v=spf1 ip6:::ffff:192.0.2.1/96 ip4:1.2.3.4/011",
		"v=spf1 - + ~ ? : / = a/ mx//",
		"V=spf1 EXISTS:%{i} IP4:10.0.0.0/8",
	} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, record string) {
		z := fakeZone{"a.test.": {
			&dns.TXT{Hdr: dns.RR_Header{Name: "a.test.", Rrtype: dns.TypeTXT}, Txt: []string{record}},
			&dns.A{Hdr: dns.RR_Header{Rrtype: dns.TypeA}, A: net.IPv4(192, 0, 2, 9)},
		}}

		got, err := Expand(context.Background(), z, "a.test")
		if len(got.Ranges) > maxRanges {
			t.Fatalf("%q yields %d ranges and error %v, want at most %d ranges",
				record, len(got.Ranges), err, maxRanges)
		}
		if got.Lookups > maxLookups+1 {
			t.Fatalf("%q took %d queries, want at most %d", record, got.Lookups, maxLookups+1)
		}
		if len(got.Warnings) > maxWarnings {
			t.Fatalf("%q yields %d warnings, want at most %d", record, len(got.Warnings), maxWarnings)
		}
		// Adjacent ranges are merged, so a prefix may be somewhat shorter than a single term may be.
		const mergedBits = 5
		for _, p := range got.Ranges {
			if p != p.Masked() || p.Bits() < minPrefixLen(p)-mergedBits || p.Addr().Is4In6() {
				t.Fatalf("%q yields %s, want a canonical prefix that is not overly wide", record, p)
			}
		}
	})
}

func TestIPv6RangeCannotStandForIPv4(t *testing.T) {
	for _, terms := range []string{"-ip6:::fffe:0:0/96 ip6:::/32", "ip6:::/64", "ip6:64:ff9b::/96"} {
		zone := newZone(t, `a.test. 300 TXT "v=spf1 `+terms+` ip6:2001:db8::/48 -all"`)
		got, err := Expand(t.Context(), zone, "a.test")
		if want := "[2001:db8::/48]"; err != nil || fmt.Sprint(got.Ranges) != want {
			t.Errorf("%s: got %v, %v, want %s", terms, got.Ranges, err, want)
		}
	}

	if saved := sanitizeRanges([]netip.Prefix{netip.MustParsePrefix("64:ff9b::/96")}); len(saved) > 0 {
		t.Errorf("the saved range %v was restored, want it to be dropped", saved)
	}
}
