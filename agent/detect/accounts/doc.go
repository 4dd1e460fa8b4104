// Package accounts tracks which accounts log in from which networks, and detects distributed brute-force attacks, in
// which many addresses guess the password of one account.
//
// Tracker.Observe receives each successful or failed login:
//
//	account.go     records the networks of an account, and since when a saved password has been failing
//	bruteforce.go  counts the addresses that fail on an account; limits.go has the thresholds
//	attempts.go    decides which sources have used up their login attempts
//
// A source is an IPv4 address or an IPv6 /64. A network is a /24 or a /48.
//
// Any client can fail to log in under any name. A name therefore becomes an account only after a successful login.
// Names that only fail are counted in a separate table of fixed size (package sketch), so they cannot evict accounts.
//
// The package reads no clock: its results depend on the events and on the times that the caller passes in.
package accounts
