package accountsync

import "context"

// These functions are the steps that Run takes in its goroutines, so that a test can choose their order.

// ApplyAndSend is the step after a record has changed.
func (s *Service) ApplyAndSend(ctx context.Context) {
	s.apply()
	s.send(ctx, s.records.TakeUnsent())
}

// AskPeersAndApply is the step for an alarm or a lock that may have been cleared. It reports whether it is done.
func (s *Service) AskPeersAndApply(ctx context.Context) bool { return s.askPeersAndApply(ctx) }

// Compare is the periodic comparison with a peer.
func (s *Service) Compare(ctx context.Context, peer string) { s.exchange.Compare(ctx, peer) }

// StartupWait is how long after its start a node waits for silent peers.
const StartupWait = startupWait
