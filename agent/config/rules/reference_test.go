package rules_test

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/reference"
)

// The TestReference functions generate the tables of the manual's page on rules, and check that the page has them.

// code formats v as inline code in Markdown.
func code(v any) string { return fmt.Sprintf("`%s`", v) }

func TestReferenceRules(t *testing.T) {
	var rows [][]string
	for _, r := range rules.RuleDocs() {
		if r.Description == "" {
			t.Errorf("rule %s has no description", r.Name)
		}
		words := control.DescribeRule(r.Name, 0)
		if words == "" {
			t.Errorf("rule %s has no label in package control", r.Name)
		}

		kind := "-"
		if r.Kind != maillog.None {
			kind = code(r.Kind)
		}
		rows = append(rows, []string{words, code(r.Name), cmp.Or(r.Points, "0"), kind, r.Description})
	}

	header := []string{"Shown as", "Rule name", "Points", "Event kind", "When it applies"}
	reference.Check(t, "rules", "rules", reference.Table(header, rows))
}

func TestRuleAndEventKindHaveSameLabel(t *testing.T) {
	for k := range maillog.NumKinds {
		info := k.Info()
		if info.Rule == "" || k == maillog.AuthFailure { // that rule applies only to new names, and its label says so
			continue
		}
		if got := control.DescribeRule(info.Rule, 0); got != info.Label.Plural {
			t.Errorf("rule %s is shown as %q, but event kind %s as %q", info.Rule, got, k, info.Label.Plural)
		}
	}
}

func TestReferenceCategories(t *testing.T) {
	var rows [][]string
	labels, names := rules.CategoryDocs()
	for i, label := range labels {
		rows = append(rows, []string{label, code(names[i])})
	}

	header := []string{"Category", "Value of `charge` in JSON"}
	reference.Check(t, "rules", "categories", reference.Table(header, rows))
}

func TestReferenceEventKinds(t *testing.T) {
	var rows [][]string
	defaults := config.Default().Weights
	defaults[maillog.NoRDNS] = config.Default().Settings().Points[rules.PTRRejectedName]

	for k := maillog.None + 1; k < maillog.NumKinds; k++ {
		if k.Info().Meaning == "" {
			t.Errorf("event kind %s has no description", k)
		}

		// A kind has a weight if the config accepts one for it.
		weight := "-"
		setWeight := fmt.Appendf(nil, "weights: {%s: 1}\n", k)
		if _, err := config.Parse("test.yaml", setWeight); err == nil {
			weight = fmt.Sprint(defaults[k])
		}
		inFormats := "no"
		if k.Has(maillog.InFormats) {
			inFormats = "yes"
		}
		rows = append(rows, []string{code(k), weight, inFormats, k.Info().Meaning})
	}

	header := []string{"Event kind", "Default weight", "In log formats", "Meaning"}
	reference.Check(t, "rules", "kinds", reference.Table(header, rows))
}

var causeMeanings = map[block.Cause]string{
	block.Dictionary:    "Mail to recipients that do not exist.",
	block.DNSBL:         "The client is listed on one or more [DNSBLs](dnsbl.md).",
	block.RelayProbe:    "Attempts to relay mail through the server.",
	block.AuthBrute:     "Failed logins, including distributed brute force on one [account](abuse.md#distributed-brute-force).",
	block.Trap:          "Mail to a spamtrap.",
	block.Complaint:     "Local users [reported](abuse.md#complaints) the client's mail as spam.",
	block.ProtocolAbuse: "Protocol violations such as pregreet, or mail that a content filter rejected as spam.",
	block.Flood: "The client caused a [storm](#storms), " +
		"or its sessions stalled in a [flood](flood.md#stalled-sessions).",
	block.Feed:   "The client is on a [feed](feeds.md).",
	block.Manual: "A manual block, as made by `mxshieldctl block`.",
}

func TestReferenceCauses(t *testing.T) {
	var rows [][]string
	for _, c := range block.Causes() {
		if causeMeanings[c] == "" {
			t.Errorf("cause %s has no description", c)
		}
		rows = append(rows, []string{control.DescribeCause(c), code(c), causeMeanings[c]})
	}

	header := []string{"Shown as", "Cause", "Meaning"}
	reference.Check(t, "rules", "causes", reference.Table(header, rows))
}
