package abusereport

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// XARF, the Extended Abuse Reporting Format, describes an incident in JSON. It is attached to a report mail so that the
// recipient's abuse desk can process the report automatically.

// xarfVersion is the version of the XARF schemas xarf-core.json and types/connection-login-attack.json at
// https://github.com/xarf/xarf-spec/tree/main/schemas/v4.
const xarfVersion = "4.2.0"

type xarfContact struct {
	Org     string `json:"org"`
	Contact string `json:"contact"`
	Domain  string `json:"domain"`
}

type xarfEvidence struct {
	Type        string `json:"content_type"`
	Description string `json:"description"`
	Payload     string `json:"payload"`
}

type xarfReport struct {
	Version        string         `json:"xarf_version"`
	ID             string         `json:"report_id"`
	Time           time.Time      `json:"timestamp"`
	Reporter       xarfContact    `json:"reporter"`
	Sender         xarfContact    `json:"sender"`
	Source         string         `json:"source_identifier"`
	Port           uint16         `json:"source_port"`
	Category       string         `json:"category"`
	Type           string         `json:"type"`
	Protocol       string         `json:"protocol"`
	FirstSeen      time.Time      `json:"first_seen"`
	LastSeen       time.Time      `json:"last_seen"`
	EvidenceSource string         `json:"evidence_source"`
	Evidence       []xarfEvidence `json:"evidence"`
}

// encodeXARF returns the XARF report about the failed logins in e, or nil if required data is missing. The schema
// requires the source port, which a provider needs to identify the customer behind a shared address.
//
// Spam is never reported in XARF, because its schema requires the sender address, which reports do not disclose.
func encodeXARF(e *Evidence, from Sender) []byte {
	var lines []string
	var lastWithPort *maillog.Excerpt
	for _, line := range e.Lines {
		if !line.Login {
			continue
		}
		lines = append(lines, formatUTC(line.Time)+" "+line.Text)
		if line.Port != 0 {
			lastWithPort = &line
		}
	}
	if lastWithPort == nil {
		return nil
	}

	_, domain, _ := strings.Cut(from.Address, "@")
	reporter := xarfContact{Org: cmp.Or(from.Name, domain), Contact: from.Address, Domain: domain}
	logText := strings.Join(lines, "\n") + "\n"
	excerpts := xarfEvidence{
		Type:        "text/plain",
		Description: "mail server log excerpts",
		Payload:     base64.StdEncoding.EncodeToString([]byte(logText)),
	}

	report := xarfReport{
		Version:        xarfVersion,
		ID:             newUUID(),
		Time:           lastWithPort.Time.UTC(),
		Reporter:       reporter,
		Sender:         reporter,
		Source:         e.Source.String(),
		Port:           lastWithPort.Port,
		Category:       "connection",
		Type:           "login_attack",
		Protocol:       "tcp",
		FirstSeen:      e.First.UTC(),
		LastSeen:       e.Last.UTC(),
		EvidenceSource: "automated_filter",
		Evidence:       []xarfEvidence{excerpts},
	}

	data, err := json.MarshalIndent(report, "", "  ")
	if err != nil {
		return nil // encoding fails only if a year is out of range; the mail is then sent without XARF
	}
	return append(data, '\n')
}

// newUUID returns a random UUID (RFC 9562, version 4).
func newUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:])  // rand.Read never fails
	b[6] = b[6]&0x0f | 0x40 // version
	b[8] = b[8]&0x3f | 0x80 // variant
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
