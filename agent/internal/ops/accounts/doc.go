// Package accounts remembers who logs in from where, and notices when the password of one account is guessed from many addresses.
//
//	login or failure -> Tracker.Note -> account.go: who logs in from where, and since when a saved password fails
//	                                 -> guess.go:   from how many addresses it is tried; numbers.go has the limits
//	                                 -> tries.go:   which sources get no further try
//
// A source is an IPv4 address or an IPv6 /64. A network is a /24 or a /48.
//
// Anybody can fail to log in under any name. So an account is a name that somebody has logged in to, and it stays. Names that only fail
// have a fixed number of places of their own (package sketch).
//
// Everything is a function of the events and of the time that is passed in.
package accounts
