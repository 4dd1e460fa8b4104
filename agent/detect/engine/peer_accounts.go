package engine

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The scorer excuses the rapid retries of a dormant login name from an office, but it knows only the logins on this
// node. In a cluster, the engine therefore asks whether a peer has such an account. If one has, the excused retries
// count after all, and so do further ones. Otherwise the operator is alerted, as on a single host.

const (
	// accountQueryInterval is the time after which further retries repeat a query, because a peer may have been down.
	accountQueryInterval = time.Minute
	maxDormantLogins     = 256 // limits Engine.dormantLogins and Engine.accountQueries
)

// A dormantLogin is a name that a source retries.
type dormantLogin struct {
	source netip.Prefix
	user   uint64
}

// excusedRetries describes the retries of a dormantLogin.
type excusedRetries struct {
	count   int // since the last answer
	askedAt time.Time
}

// An AccountQuery asks whether a peer has an account with a login name that fails on this node.
type AccountQuery struct {
	Client netip.Addr
	Login  string // it may be a password, so the peers must get only keyed hashes

	user uint64 // see maillog.Event.User
}

// queueAccountQuery counts the excused retries of a failed login, and queues a query about its name if one is due.
func (e *Engine) queueAccountQuery(event *maillog.Event) {
	retries := e.dormantLogins.Touch(dormantLogin{e.sourceOf(event.Source), event.User}, maxDormantLogins)
	retries.count += event.Passwords()

	isDue := e.at.Now.Sub(retries.askedAt).Abs() >= accountQueryInterval
	if isDue && len(e.accountQueries) < maxDormantLogins {
		retries.askedAt = e.at.Now
		query := AccountQuery{Client: event.Source, Login: string(event.Login), user: event.User}
		e.accountQueries = append(e.accountQueries, query)
	}
}

// TakeAccountQueries returns the queries that were queued since the last call. The driver must answer each with an
// AccountAnswer.
func (e *Engine) TakeAccountQueries() []AccountQuery {
	e.mu.Lock()
	defer e.mu.Unlock()

	queries := e.accountQueries
	e.accountQueries = nil
	return queries
}

// AccountAnswer is the input for the result of an AccountQuery.
type AccountAnswer struct {
	AccountQuery
	HasAccount bool // a peer has confirmed the account
}

func (in AccountAnswer) apply(e *Engine) {
	excused := 0
	if retries := e.dormantLogins.Get(dormantLogin{e.sourceOf(in.Client), in.user}); retries != nil {
		excused = retries.count
		retries.count = 0
	}

	if !in.HasAccount {
		e.reportRapidFailures(&maillog.Event{Source: in.Client, Login: []byte(in.Login)})
		return
	}

	v, ok := e.opts.History.ObservePeerAccount(in.Client, in.user, excused, e.at.Now)
	if ok {
		e.decideScored(&v, in.Client)
	}
}
