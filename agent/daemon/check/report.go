package check

import (
	"encoding/json"
	"io"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// Report is the output of `check -o json`.
type Report struct {
	// OK is set if no errors were found.
	OK bool `json:"ok"`
	// CanStart is set if this user could also load the BPF program. It is false with --config-only.
	CanStart bool `json:"can_start"`

	Errors   []control.Error   `json:"errors"`
	Warnings []string          `json:"warnings"`
	Settings *control.Settings `json:"settings,omitempty"` // absent if the config cannot be read
	Ports    *control.Ports    `json:"ports,omitempty"`
	Sections []Section         `json:"sections"` // the lines of the text output, and the details that it omits
}

// A Section is one heading of the text output with its lines.
type Section struct {
	Name  string   `json:"name"`
	Lines []string `json:"lines"`
}

// sectionLabels maps section names, which scripts read from the JSON output, to their headings in the text output.
// Other sections use their name as the heading.
var sectionLabels = map[string]string{
	"before":      "pre-accept",
	"limit":       "rate limit",
	"list":        "DNSBL",
	"lists":       "DNSBLs",
	"messages":    "notify",
	"never block": "allowlist",
	"own MXs":     "own domains",
	"told":        "reject message",
	"traps":       "spamtraps",
}

// add appends a line to the report. Any name but sameSection starts a new section.
func (r *Report) add(name, line string) {
	if name != sameSection || len(r.Sections) == 0 {
		r.Sections = append(r.Sections, Section{Name: name})
	}
	last := &r.Sections[len(r.Sections)-1]
	last.Lines = append(last.Lines, line)
}

// WriteJSON writes the report, with the errors that are joined in err.
func (r Report) WriteJSON(w io.Writer, err error) error {
	r.OK = err == nil
	r.Errors = []control.Error{}
	for _, e := range control.SplitErrors(err) {
		r.Errors = append(r.Errors, control.Error{Text: e.Error(), Hint: hint.Of(e)})
	}

	// Empty lists must appear as [] and not as null.
	r.Warnings = append([]string{}, r.Warnings...)
	r.Sections = append([]Section{}, r.Sections...)

	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(r)
}
