package modeltest

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// causesByCategory has the causes of the blocks that the generated traffic can lead to.
var causesByCategory = map[string][]block.Cause{
	rules.CategoryDictionary.String(): {block.Dictionary},
	rules.CategorySpam.String():       {block.ProtocolAbuse, block.Complaint},
	rules.CategoryProtocol.String():   {block.ProtocolAbuse, block.Flood},
	rules.CategoryBruteForce.String(): {block.AuthBrute},
}

// checkExplanation checks that `why` and `list` show the category, the total and the exemption that decide on a client.
func (n *node) checkExplanation(client netip.Addr) error {
	why, err := n.Server.Why(single(client))
	if err != nil {
		return err
	}

	err = cmp.Or(checkReason(&why), checkCurrentScore(why.Known), n.checkGrounds(&why), n.checkExemption(&why))
	if err != nil {
		return fmt.Errorf("why %v on %s: %w", client, n.model.name, err)
	}
	return nil
}

// checkReason checks that "not blocked" begins with the engine's reason, and that the rest of the answer agrees with it.
func checkReason(why *control.Why) error {
	_, rest, isNotBlocked := strings.Cut(why.Words, " blocked: ")
	hasPoints := why.Known != nil && math.Round(why.Known.Score) > 0
	switch {
	case why.Decision.Drop && why.NotBlocked != "":
		return fmt.Errorf("a blocked client has the reason %q, want none", why.NotBlocked)
	case why.Decision.Drop:
		return nil
	case !isNotBlocked || !strings.HasPrefix(rest, why.NotBlocked):
		return fmt.Errorf("the answer is %q, want it to begin with the reason %q", why.Words, why.NotBlocked)
	case why.NotBlocked == "" && (hasPoints || why.Allowance != ""):
		return fmt.Errorf("the answer is %q, want a reason for %+v and %q", why.Words, why.Known, why.Allowance)
	case strings.Contains(why.NotBlocked, "below the threshold") && hasPoints && why.Known.Score >= why.Known.Threshold:
		return fmt.Errorf("the answer is %q, want another reason for the score %.0f", why.Words, why.Known.Score)
	}
	return nil
}

// checkCurrentScore checks that a score is the total of the highest category. current may be nil.
func checkCurrentScore(current *control.Evidence) error {
	if current == nil {
		return nil
	}

	var highest control.Sum
	for _, sum := range current.Sums {
		if sum.Points > highest.Points {
			highest = sum
		}
	}
	if math.Round(current.Score) != highest.Points {
		return fmt.Errorf("the score is %.1f, want the total of %q", current.Score, highest.Words)
	}
	return nil
}

// checkGrounds checks the explanation of a block that comes from a score.
func (n *node) checkGrounds(why *control.Why) error {
	if why.Evidence != nil && why.Grounds == nil {
		return fmt.Errorf("a block for %v has the evidence %q, want none", why.Decision.By.Cause, why.Evidence.Words)
	}
	if why.Grounds == nil || why.Grounds.Sum == nil {
		return nil
	}

	entry := why.Decision.By
	sum := why.Grounds.Sum
	isForAllowance := score.AllowanceResultOf(entry, time.Now()).ExceedsAllowance
	namesAllowance := strings.Contains(why.Grounds.Words, "its allowance") ||
		strings.Contains(why.Grounds.Words, "it gets trials again")
	isJustified := sum.Points >= n.Config.Block.Threshold-1 || isForAllowance && namesAllowance
	if !slices.Contains(causesByCategory[sum.Charge], entry.Cause) || !isJustified {
		return fmt.Errorf("a block for %v is explained by %q, want its category, and the threshold or the allowance",
			entry.Cause, why.Grounds.Words)
	}

	if e := why.Evidence; e != nil {
		if math.Round(e.Score) != sum.Points || e.Sums[0].Charge != sum.Charge || e.Sums[0].Points != sum.Points {
			return fmt.Errorf("the evidence has score %.1f and %q, want %q", e.Score, e.Sums[0].Words, sum.Words)
		}
	}

	for _, row := range n.Server.List(block.Query{Within: entry.Prefix, Origin: entry.Origin}).Entries {
		if row.Stamp == entry.Stamp && row.Reason != why.Grounds.Reason {
			return fmt.Errorf("list gives the reason %q, want %q", row.Reason, why.Grounds.Reason)
		}
	}
	return nil
}

// checkExemption checks that `why` mentions an exemption if and only if there is one, and gives its ports.
func (n *node) checkExemption(why *control.Why) error {
	var got, want string
	for _, warning := range why.Warnings {
		if strings.HasPrefix(warning, "exempt from") || strings.HasPrefix(warning, "the block may affect") {
			got, _, _ = strings.Cut(warning, ":")
		}
	}

	for _, e := range n.History.Exemptions(time.Now()) {
		if !e.Prefix.Overlaps(why.Prefix) {
			continue
		}
		switch {
		case why.Decision.Scope == block.ScopeAll, why.Decision.Drop && !e.SubmissionOnly:
			want = "the block may affect other senders or users"
		case e.SubmissionOnly:
			want = "exempt from automatic blocks of the submission ports"
		default:
			want = "exempt from automatic blocks"
		}
	}

	if got != want {
		return fmt.Errorf("the warning about an exemption is %q, want %q", got, want)
	}
	return nil
}
