//go:build linux

package lab

import (
	"context"
	"errors"
	"net/netip"
	"time"
)

// Honest is the former name of [SendLegitimateMail].
//
// Deprecated: Use SendLegitimateMail.
func Honest(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o LegitimateOptions) LegitimateResult {
	return SendLegitimateMail(ctx, h, from, to, o)
}

// HonestOptions is the former name of [LegitimateOptions].
//
// Deprecated: Use LegitimateOptions.
type HonestOptions = LegitimateOptions

// HonestResult is the former name of [LegitimateResult].
//
// Deprecated: Use LegitimateResult.
type HonestResult = LegitimateResult

// Honest4 is the former name of [Legitimate4].
//
// Deprecated: Use Legitimate4.
var Honest4 = Legitimate4

// Honest6 is the former name of [Legitimate6].
//
// Deprecated: Use Legitimate6.
var Honest6 = Legitimate6

// Converse is the former name of [SendCommands].
//
// Deprecated: Use SendCommands.
func Converse(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort,
	t Talk, lines []string) (replies []string) {
	return SendCommands(ctx, h, from, to, t, lines)
}

// Forger is the former name of [Spoofer].
//
// Deprecated: Use Spoofer.
type Forger = Spoofer

// Forge is the former name of [Host.NewSpoofer].
//
// Deprecated: Use NewSpoofer.
func (h *Host) Forge() (f *Spoofer, err error) {
	return h.NewSpoofer()
}

// ForgeSYNs is the former name of [Host.SendSpoofedSYNs].
//
// Deprecated: Use SendSpoofedSYNs.
func (h *Host) ForgeSYNs(ctx context.Context, from netip.Prefix, to netip.AddrPort, rate int) (sent int, err error) {
	return h.SendSpoofedSYNs(ctx, from, to, rate)
}

// Forged4 is the former name of [Spoofed4].
//
// Deprecated: Use Spoofed4.
var Forged4 = Spoofed4

// Forged6 is the former name of [Spoofed6].
//
// Deprecated: Use Spoofed6.
var Forged6 = Spoofed6

// Knock is the former name of [Probe].
//
// Deprecated: Use Probe.
type Knock = Probe

// KnockUntil is the former name of [ProbeUntil].
//
// Deprecated: Use ProbeUntil.
func KnockUntil(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort,
	interval time.Duration) (all []Probe, err error) {
	return ProbeUntil(ctx, h, from, to, interval)
}

// Closed is the former name of [DroppedSince].
//
// Deprecated: Use DroppedSince.
func Closed(all []Probe) (at time.Time) {
	return DroppedSince(all)
}

// Opened is the former name of [FirstResponse].
//
// Deprecated: Use FirstResponse.
func Opened(all []Probe) (at time.Time) {
	return FirstResponse(all)
}

// Swarm is the former name of [RunClients].
//
// Deprecated: Use RunClients.
func Swarm(ctx context.Context, sources []netip.Addr, parallel int,
	fn func(context.Context, netip.Addr) Result) []Result {
	return RunClients(ctx, sources, parallel, fn)
}

// CrowdSecAt is the former name of [CrowdSecAddr].
//
// Deprecated: Use CrowdSecAddr.
const CrowdSecAt = CrowdSecAddr

// ShieldWithFail2ban is the former name of [StartFail2banWithNftables].
//
// Deprecated: Use StartFail2banWithNftables.
func ShieldWithFail2ban(ctx context.Context, host *Host, rootDir, workDir, log string) (*Fail2ban, error) {
	return StartFail2banWithNftables(ctx, host, rootDir, workDir, log)
}

// Nft is the former name of [Fail2ban.NftablesVersion].
//
// Deprecated: Use NftablesVersion.
func (f *Fail2ban) Nft() string {
	return f.NftablesVersion()
}

// BansIn is the former name of [Fail2ban.BansWithPrefix].
//
// Deprecated: Use BansWithPrefix.
func (f *Fail2ban) BansIn(start string) int {
	return f.BansWithPrefix(start)
}

// Regex is the former name of [Fail2ban.RunRegex].
//
// Deprecated: Use RunRegex.
func (f *Fail2ban) Regex(ctx context.Context, name string) (time.Duration, []byte, error) {
	return f.RunRegex(ctx, name)
}

// Bans is the former name of [Fail2ban.BanCount].
//
// Deprecated: Use BanCount.
func (f *Fail2ban) Bans() int {
	return f.BanCount()
}

// Log is the former name of [Fail2ban.LogPath].
//
// Deprecated: Use LogPath.
func (f *Fail2ban) Log() string {
	return f.LogPath()
}

// CPU is the former name of [Fail2ban.CPUTime].
//
// Deprecated: Use CPUTime.
func (f *Fail2ban) CPU() (time.Duration, error) {
	return f.CPUTime()
}

// Client is the former name of [Fail2ban.RunClient].
//
// Deprecated: Use RunClient.
func (f *Fail2ban) Client(ctx context.Context, args ...string) (string, error) {
	return f.RunClient(ctx, args...)
}

// SoFar is the former name of [Capture.Snapshot].
//
// Deprecated: Use Snapshot.
func (c *Capture) SoFar() []Segment {
	return c.Snapshot()
}

// StartNoNames is the former name of [Host.StartNXDomainResolver].
//
// Deprecated: Use StartNXDomainResolver.
func (h *Host) StartNoNames(ctx context.Context, at netip.Addr) error {
	return h.StartNXDomainResolver(ctx, at)
}

// Waited4 is the former name of [GreetDelay4].
//
// Deprecated: Use GreetDelay4.
var Waited4 = GreetDelay4

// Cut is the former name of [Topology.Partition].
//
// Deprecated: Use Partition.
func (t *Topology) Cut(one, other []int) error {
	return t.Partition(one, other)
}

// Mend is the former name of [Topology.Heal].
//
// Deprecated: Use Heal.
func (t *Topology) Mend(one, other []int) error {
	return t.Heal(one, other)
}

// ScrapedFor is the former name of [SimulateScrapes].
//
// Deprecated: Use SimulateScrapes.
func ScrapedFor(minutes int, host string, page []byte) (list []PromSeries, err error) {
	return SimulateScrapes(minutes, host, page)
}

// Check is the former name of [RunInRoot].
//
// Deprecated: Use RunInRoot.
func Check(ctx context.Context, rootDir string, files map[string]string, script string) (string, error) {
	return RunInRoot(ctx, rootDir, files, script)
}

// Standard is the former name of [Lab.StandardTopology].
//
// Deprecated: Use StandardTopology.
func (l *Lab) Standard() (*Topology, error) {
	return l.StandardTopology()
}

// Sum is the former name of [SumResults].
//
// Deprecated: Use SumResults.
func Sum(all []Result) Result {
	return SumResults(all)
}

// Sweep is the former name of [RemoveOrphanedLabs].
//
// Deprecated: Use RemoveOrphanedLabs.
func Sweep() error {
	return RemoveOrphanedLabs()
}

// SetUp is the former name of [Host.SetLinkState].
//
// Deprecated: Use SetLinkState.
func (h *Host) SetUp(ifname string, up bool) error {
	return h.SetLinkState(ifname, up)
}

// AddLocal is the former name of [Host.AddLocalRoute].
//
// Deprecated: Use AddLocalRoute.
func (h *Host) AddLocal(p netip.Prefix) error {
	return h.AddLocalRoute(p)
}

// TestRules is the former name of [RunPromRuleTests].
//
// Deprecated: Use RunPromRuleTests.
func TestRules(ctx context.Context, promtool, rules string, tests []PromTest) error {
	return RunPromRuleTests(ctx, promtool, rules, tests)
}

// MailHost is the former name of [MailHostOptions].
//
// Deprecated: Use MailHostOptions.
func MailHost(rootDir string, o Options) (SystemdOptions, error) {
	return MailHostOptions(rootDir, o)
}

// Conf is the former name of [Postfix.ConfDir].
//
// Deprecated: Use ConfDir.
func (p *Postfix) Conf() string {
	return p.ConfDir()
}

// Dictionary is the former name of [RunDictionaryAttack].
//
// Deprecated: Use RunDictionaryAttack.
func Dictionary(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o DictionaryOptions) Result {
	return RunDictionaryAttack(ctx, h, from, to, o)
}

// SASLBrute is the former name of [RunSASLBruteForce].
//
// Deprecated: Use RunSASLBruteForce.
func SASLBrute(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o SASLOptions) Result {
	return RunSASLBruteForce(ctx, h, from, to, o)
}

// MailboxBrute is the former name of [RunMailboxBruteForce].
//
// Deprecated: Use RunMailboxBruteForce.
func MailboxBrute(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o MailboxOptions) Result {
	return RunMailboxBruteForce(ctx, h, from, to, o)
}

// RunPostfix calls [Docker.StartPostfix]. The arguments are the [Options], optionally preceded by the name of a
// network.
//
// Deprecated: Use [Docker.StartPostfix].
func (d *Docker) RunPostfix(name string, args ...any) error {
	if len(args) == 1 {
		args = []any{"bridge", args[0]}
	}
	if len(args) == 2 {
		network, hasNetwork := args[0].(string)
		options, hasOptions := args[1].(Options)
		if hasNetwork && hasOptions {
			return d.StartPostfix(name, network, options)
		}
	}
	return errors.New("the arguments of RunPostfix must be a name, an optional network, and Options")
}

// Start starts Postfix, or the [Fallback] server if Postfix is unavailable. If log is not nil, it receives the reason.
//
// Deprecated: Use [StartPostfix] or [StartFallback].
func Start(ctx context.Context, host *Host, workDir string, o Options, log func(string)) (MTA, error) {
	root, err := PostfixRoot(ctx, CacheDir(), log)
	if err == nil {
		return StartPostfix(ctx, host, root, workDir, o)
	}
	if ctx.Err() != nil {
		return nil, err
	}

	if log != nil {
		log("using the built-in SMTP server, because Postfix is unavailable: " + err.Error())
	}
	return StartFallback(ctx, host, workDir, o)
}
