package control

import (
	"io"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
)

// Hint returns the hint of an error.
//
// Deprecated: Use [hint.Of].
func Hint(err error) string { return hint.Of(err) }

// Mishap is the former name of [PanicHandler].
//
// Deprecated: Use PanicHandler.
type Mishap = PanicHandler

// Told is the former name of [ResponderStatus].
//
// Deprecated: Use ResponderStatus.
type Told = ResponderStatus

// Hold is the former name of [PreAcceptStatus].
//
// Deprecated: Use PreAcceptStatus.
type Hold = PreAcceptStatus

// OwnStanding is the former name of [OwnListStatus].
//
// Deprecated: Use OwnListStatus.
type OwnStanding = OwnListStatus

// NotifyWay is the former name of [NotifyChannel].
//
// Deprecated: Use NotifyChannel.
type NotifyWay = NotifyChannel

// Moment is the former name of [HistorySample].
//
// Deprecated: Use HistorySample.
type Moment = HistorySample

// Writers is the former name of [KnownSenders].
//
// Deprecated: Use KnownSenders.
type Writers = KnownSenders

// Writer is the former name of [KnownSender].
//
// Deprecated: Use KnownSender.
type Writer = KnownSender

// Area is the former name of [NetworkSelector].
//
// Deprecated: Use NetworkSelector.
type Area = NetworkSelector

// LogFind is the former name of [LogMatch].
//
// Deprecated: Use LogMatch.
type LogFind = LogMatch

// LogsLookedAt is the former name of [LogSearchExtent].
//
// Deprecated: Use LogSearchExtent.
type LogsLookedAt = LogSearchExtent

// Stays is the former name of [DelistDenial].
//
// Deprecated: Use DelistDenial.
type Stays = DelistDenial

// Complained is the former name of [ComplaintResult].
//
// Deprecated: Use ComplaintResult.
type Complained = ComplaintResult

// Reported is the former name of [AbuseIPDBStatus].
//
// Deprecated: Use AbuseIPDBStatus.
type Reported = AbuseIPDBStatus

// Watched is the former name of [WatchResponse].
//
// Deprecated: Use WatchResponse.
type Watched = WatchResponse

// AboutOwn is the former name of [OwnAddressDetails].
//
// Deprecated: Use OwnAddressDetails.
type AboutOwn = OwnAddressDetails

// Answers is the former name of [IsListening].
//
// Deprecated: Use IsListening.
func Answers(path string) bool { return IsListening(path) }

// Few is the former name of [SummarizeNames].
//
// Deprecated: Use SummarizeNames.
func Few(names []string) string { return SummarizeNames(names) }

// DeskSocket is the former name of [HelpdeskSocket].
//
// Deprecated: Use HelpdeskSocket.
func DeskSocket(control string) Socket { return HelpdeskSocket(control) }

// Brief is the former name of [FormatDuration].
//
// Deprecated: Use FormatDuration.
func Brief(d time.Duration) string { return FormatDuration(d) }

// Clock is the former name of [FormatClock].
//
// Deprecated: Use [LocalTime].
func Clock(t, now time.Time) string { return FormatClock(t, now) }

// FormatClock formats t to the minute, and without the date if that is today.
//
// Deprecated: Use [LocalTime].
func FormatClock(t, now time.Time) string {
	t = t.Local()
	if t.Format(time.DateOnly) == now.Local().Format(time.DateOnly) {
		return t.Format("15:04")
	}
	return t.Format("15:04 on 2006-01-02")
}

// PassWords is the former name of [PassReason].
//
// Deprecated: Use PassReason.
func PassWords(off, dryRun bool) string { return PassReason(off, dryRun) }

// PortWords is the former name of [DescribeScope].
//
// Deprecated: Use DescribeScope.
func PortWords(s block.Scope) string { return DescribeScope(s) }

// UserWords is the former name of [DescribeUser].
//
// Deprecated: Use DescribeUser.
func UserWords(uid uint32) string { return DescribeUser(uid) }

// InBrackets is the former name of [Parenthesize].
//
// Deprecated: Use Parenthesize.
func InBrackets(h string) string { return Parenthesize(h) }

// LetIn is the former name of [RecentUnblockTime].
//
// Deprecated: Use RecentUnblockTime.
func LetIn(d *block.Decision, now time.Time) time.Time { return RecentUnblockTime(d, now) }

// Screen is the former name of [NewTerminalWriter].
//
// Deprecated: Use NewTerminalWriter.
func Screen(w io.Writer) io.Writer { return NewTerminalWriter(w) }

// OnMishap is the former name of [Server.OnPanic].
//
// Deprecated: Use Server.OnPanic.
func (s *Server) OnMishap(f PanicHandler) { s.OnPanic(f) }

// Because is the former name of [Why.BlockReason].
//
// Deprecated: Use Why.BlockReason.
func (w *Why) Because() string { return w.BlockReason() }

// Blocked is the former name of [Why.DescribeBlock].
//
// Deprecated: Use Why.DescribeBlock.
func (w *Why) Blocked(now time.Time) string { return w.DescribeBlock(now) }

// AddPassWarning changes "is BLOCKED" to "would be BLOCKED" in the explanation if dropping is switched off or this is a
// dry run, and adds a warning. If peers enforce the block, the client is still called blocked, and the warning names
// them.
//
// Deprecated: Set Why.PassReason before calling [Why.DescribeBlock].
func (w *Why) AddPassWarning(off, dryRun bool) {
	pass := PassReason(off, dryRun)
	switch {
	case pass == "":
		return
	case len(w.EnforcedBy) > 0:
		pass += ", but they are dropped on " + SummarizeNames(w.EnforcedBy)
	default:
		w.Words = strings.Replace(w.Words, " is BLOCKED", " would be BLOCKED", 1)
	}

	w.Words += "; " + pass
	w.Warnings = append(w.Warnings, pass)
}

// Passes is the former name of [Why.AddPassWarning].
//
// Deprecated: Set Why.PassReason before calling [Why.DescribeBlock].
func (w *Why) Passes(off, dryRun bool) { w.AddPassWarning(off, dryRun) }

// NextTry is the former wording of [RetryNotice].
//
// Deprecated: Use RetryNotice.
const NextTry = "Its mail arrives when its server tries again, mostly within an hour."

// OffUntilStart is the former wording of [OffNotSavedWarning].
//
// Deprecated: Use OffNotSavedWarning.
const OffUntilStart = "an agent that starts will drop again, " +
	"because the marker that keeps the shield off could not be written"
