package abusereport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/retry"
)

// AbuseIPDBURL is the base URL of the AbuseIPDB API (https://docs.abuseipdb.com/api/v2). Tests replace it.
var AbuseIPDBURL = "https://api.abuseipdb.com/api/v2"

// AbuseIPDB is a client for abuseipdb.com, a public database to which operators report the IP addresses that attack
// them. It looks up addresses, submits reports and withdraws them. It is safe for concurrent use.
type AbuseIPDB struct {
	baseURL, apiKey  string
	client           *fetch.Client
	lastRateLimitErr atomic.Pointer[fetch.RetryAfterError] // last rate limit error of Check
}

// NewAbuseIPDB returns an AbuseIPDB client. baseURL is usually [AbuseIPDBURL].
func NewAbuseIPDB(baseURL, apiKey, userAgent string) *AbuseIPDB {
	return &AbuseIPDB{
		baseURL: baseURL,
		apiKey:  apiKey,
		client: fetch.New(fetch.Options{
			UserAgent: userAgent,
			Secrets:   []string{apiKey},
			MaxBytes:  64 << 10,
			Timeout:   10 * time.Second,
		}),
	}
}

// Score is the reputation of an IP address at AbuseIPDB.
type Score struct {
	Confidence   int       `json:"abuseConfidenceScore"` // confidence that the address is abusive, in percent
	Reports      int       `json:"totalReports"`         // number of reports in the last 90 days
	Reporters    int       `json:"numDistinctUsers"`
	LastReported time.Time `json:"lastReportedAt"`
}

// Check looks up an IP address. After reaching the daily rate limit, it sends no request until the retry time that
// AbuseIPDB specified.
func (db *AbuseIPDB) Check(ctx context.Context, addr netip.Addr) (score Score, err error) {
	if rateLimitErr := db.lastRateLimitErr.Load(); rateLimitErr != nil && time.Now().Before(rateLimitErr.Until) {
		return score, rateLimitErr
	}

	query := url.Values{"ipAddress": {addr.String()}, "maxAgeInDays": {"90"}}
	err = db.call(ctx, http.MethodGet, "/check?"+query.Encode(), nil, &score)
	if rateLimit, ok := errors.AsType[*fetch.RetryAfterError](err); ok {
		db.lastRateLimitErr.Store(rateLimit)
	}
	return score, err
}

// ErrDuplicateReport means that this account has already reported the address to AbuseIPDB in the last 15 minutes.
var ErrDuplicateReport = errors.New("the IP address was already reported in the last 15 minutes")

// Report submits a report to AbuseIPDB.
func (db *AbuseIPDB) Report(ctx context.Context, report *IPReport) error {
	form := url.Values{
		"ip":         {report.Source.String()},
		"categories": {report.Categories},
		"comment":    {report.Comment},
		"timestamp":  {report.Time.UTC().Format(time.RFC3339)},
	}
	return db.call(ctx, http.MethodPost, "/report", strings.NewReader(form.Encode()), new(struct{}))
}

// Withdraw deletes this account's reports about an IP address.
func (db *AbuseIPDB) Withdraw(ctx context.Context, addr netip.Addr) error {
	query := url.Values{"ipAddress": {addr.String()}}
	return db.call(ctx, http.MethodDelete, "/clear-address?"+query.Encode(), nil, new(struct{}))
}

// call sends a request and decodes the "data" field of the response into data. form is the URL-encoded request body,
// or nil.
func (db *AbuseIPDB) call(ctx context.Context, method, path string, form io.Reader, data any) error {
	req, err := http.NewRequestWithContext(ctx, method, db.baseURL+path, form)
	if err != nil {
		return err
	}
	if form != nil {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	req.Header.Set("Key", db.apiKey)
	req.Header.Set("Accept", "application/json")

	resp, err := db.client.Do(ctx, req)
	if isDuplicateReport(resp) {
		return ErrDuplicateReport
	}
	if err != nil {
		return err
	}

	switch resp.Status {
	case http.StatusOK:
		return decodeData(resp.Body, data)
	case http.StatusUnauthorized, http.StatusForbidden:
		return hint.New(
			"check the file set in abuseipdb.key_file; your API keys are at https://www.abuseipdb.com/account/api",
			"AbuseIPDB rejected the API key")
	case http.StatusUnprocessableEntity:
		return retry.Permanent(errors.New("AbuseIPDB rejected the report"))
	}
	return fmt.Errorf("AbuseIPDB returned %s", resp.StatusText())
}

// A responseBody has the form {"data": {...}}, or {"errors": [{"source": {"parameter": "ip"}, ...}]}.
type responseBody struct {
	Data   json.RawMessage
	Errors []struct {
		Source struct{ Parameter string }
	}
}

// isDuplicateReport tells the two meanings of status 429 apart. For a duplicate report, the error names the "ip"
// parameter. At the daily rate limit, it names none.
func isDuplicateReport(resp *fetch.Response) bool {
	if resp == nil || resp.Status != http.StatusTooManyRequests {
		return false
	}
	var body responseBody
	_ = json.Unmarshal(resp.Body, &body) // an error page that is not JSON names no parameter
	return len(body.Errors) > 0 && body.Errors[0].Source.Parameter == "ip"
}

// decodeData decodes the "data" field of a successful response into data.
func decodeData(encoded []byte, data any) error {
	var body responseBody
	if json.Unmarshal(encoded, &body) != nil || json.Unmarshal(body.Data, data) != nil {
		return errors.New("invalid response from AbuseIPDB")
	}
	return nil
}
