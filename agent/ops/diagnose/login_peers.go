package diagnose

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file asks the peers about a login name. The request has only keyed hashes of the name, and the response has only
// blocked addresses and incidents. Without those, it does not show whether the account exists.

const (
	loginQueryTimeout = 4 * time.Second
	maxLoginKeys      = 2  // hashes in one request; see accounts.LoginKeys
	maxBlockedLogins  = 20 // blocked addresses in one response
)

type loginRequest struct {
	Logins []accounts.LoginHash `json:"logins"`
	// KeyCheck is the hash of the empty string. It reveals whether both nodes hash with the same cluster key, which
	// they may not for up to a minute of a key rotation.
	KeyCheck accounts.LoginHash `json:"key_check"`
}

type loginResponse struct {
	Error   string         `json:"error,omitempty"`
	Blocked []netip.Prefix `json:"blocked,omitempty"`
	Failing []netip.Prefix `json:"failing,omitempty"` // blocked addresses from which logins to the account have failed
	// OnlyFailing is like Failing, for a name that has not logged in. It is no sign that the name is an account.
	OnlyFailing []netip.Prefix `json:"only_failing,omitempty"`

	Incidents []incident `json:"incidents,omitempty"`
}

// AnswerLoginRequest returns the response to a peer's request about a login name. It returns false if the request is
// of another kind.
func (s *Service) AnswerLoginRequest(request []byte) ([]byte, bool) {
	var req loginRequest
	if json.Unmarshal(request, &req) != nil || len(req.Logins) == 0 || s.HashLogin == nil {
		return nil, false
	}

	var resp loginResponse
	switch {
	case len(req.Logins) > maxLoginKeys:
		resp.Error = "the request has too many names"
	case req.KeyCheck != s.HashLogin(""):
		resp.Error = "peer uses another cluster key"
	default:
		isWanted := func(key string) bool { return slices.Contains(req.Logins, s.HashLogin(key)) }
		sources, hasAccount := s.Logins.LoginSources(isWanted)
		resp.Blocked = s.blockedAmong(sources)
		resp.Incidents = s.localIncidents(isWanted)
		if hasAccount {
			resp.Failing = s.blockedAmong(s.Logins.FailingSources(isWanted, s.Now()))
		}
		resp.OnlyFailing = s.blockedAmong(s.Logins.SourcesOfUnknownName(req.Logins, s.Now()))
	}

	encoded, _ := json.Marshal(resp) // these types always encode
	return encoded, true
}

// blockedAmong returns the blocked ones of an account's login sources. It prefers the /64 to the address in it, because
// IPv6 hosts change their addresses.
func (s *Service) blockedAmong(sources []accounts.LoginSource) (blocked []netip.Prefix) {
	for _, source := range sources {
		if s.Blocklist.Decide(source.Client).Drop {
			blocked = append(blocked, source.Client)
		} else if s.Blocklist.Decide(source.Address).Drop {
			blocked = append(blocked, source.Address)
		}
	}

	blocked = slices.Compact(blocked)
	return blocked[:min(len(blocked), maxBlockedLogins)]
}

// A peerLogins is the response of one peer.
type peerLogins struct {
	loginResponse
	node string
	err  error
}

// askPeersAboutLogin asks all peers at once for the blocked addresses and the incidents of an account. keys are the
// forms of its login name that accounts.LoginKeys returns. The result has one element for each peer.
func (s *Service) askPeersAboutLogin(ctx context.Context, keys []string) []peerLogins {
	if s.Peers == nil || s.HashLogin == nil || len(keys) == 0 {
		return nil
	}

	req := loginRequest{KeyCheck: s.HashLogin("")}
	for _, key := range keys {
		req.Logins = append(req.Logins, s.HashLogin(key))
	}
	request, _ := json.Marshal(req) // arrays always encode

	ctx, cancel := context.WithTimeout(ctx, loginQueryTimeout)
	defer cancel()

	return task.Map(s.Peers.PeerNames(), func(name string) peerLogins {
		resp, err := s.queryLogins(ctx, name, request)
		return peerLogins{resp, name, err}
	})
}

func isInvalidPrefix(p netip.Prefix) bool {
	return !p.IsValid() || p != p.Masked() || p.Addr().Is4In6()
}

// queryLogins sends an encoded loginRequest to a peer and returns its response.
func (s *Service) queryLogins(ctx context.Context, peer string, request []byte) (none loginResponse, err error) {
	encoded, err := s.Peers.Query(ctx, peer, request)
	if errors.Is(err, context.DeadlineExceeded) {
		return none, errors.New("request timed out")
	}
	if err != nil {
		return none, err
	}

	var resp loginResponse
	err = json.Unmarshal(encoded, &resp)
	longestList := max(len(resp.Blocked), len(resp.Failing), len(resp.OnlyFailing))
	isTooLong := longestList > maxBlockedLogins || len(resp.Incidents) > maxIncidents
	prefixes := slices.Concat(resp.Blocked, resp.Failing, resp.OnlyFailing)
	switch {
	case err != nil, isTooLong, slices.ContainsFunc(prefixes, isInvalidPrefix):
		return none, errors.New("malformed response from peer")
	case resp.Error != "":
		return none, errors.New(resp.Error)
	}
	return resp, nil
}
