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
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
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

	if err := cmp.Or(checkCurrentScore(why.Known), n.checkGrounds(&why), n.checkExemption(&why)); err != nil {
		return fmt.Errorf("why %v on %s: %w", client, n.model.name, err)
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
		strings.Contains(why.Grounds.Words, "it is a mail server")
	isJustified := sum.Points >= n.Config.Block.Threshold-1 || isForAllowance && namesAllowance
	if !slices.Contains(causesByCategory[sum.Charge], entry.Cause) || !isJustified {
		return fmt.Errorf("a block for %v is explained by %q, want its category, and the threshold or the allowance",
			entry.Cause, why.Grounds.Words)
	}

	// A firewall shares the entry of a block for brute force, whose evidence is then that of the later decision.
	isShared := isForAllowance && entry.Cause == block.AuthBrute
	if e := why.Evidence; e != nil && !isShared {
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
		if strings.HasPrefix(warning, "exempt from") {
			got, _, _ = strings.Cut(warning, ":")
		}
	}

	for _, e := range n.History.Exemptions(time.Now()) {
		if !e.Prefix.Overlaps(why.Prefix) {
			continue
		}
		want = "exempt from automatic blocks"
		if e.SubmissionOnly {
			want += " of the submission ports"
		}
	}

	if got != want {
		return fmt.Errorf("the warning about an exemption is %q, want %q", got, want)
	}
	return nil
}
