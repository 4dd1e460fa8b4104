package replica

import "net/netip"

// Standing is the former name of MailVolume.
//
// Deprecated: Use MailVolume.
type Standing = MailVolume

// HeardEvidence is the former name of EvidenceUpdate.
//
// Deprecated: Use EvidenceUpdate.
type HeardEvidence = EvidenceUpdate

// Guessed is the former name of LoginFailures.
//
// Deprecated: Use LoginFailures.
type Guessed = LoginFailures

// Share is the former name of ShareEvidence.
//
// Deprecated: Use ShareEvidence.
func (n *Node) Share(source netip.Prefix, penalty, accepted uint32) bool {
	return n.ShareEvidence(source, penalty, accepted)
}

// Answer is the former name of ReplyWithEvidence.
//
// Deprecated: Use ReplyWithEvidence.
func (n *Node) Answer(source netip.Prefix, penalty, accepted uint32) bool {
	return n.ReplyWithEvidence(source, penalty, accepted)
}

// Elsewhere is the former name of RemoteEvidence.
//
// Deprecated: Use RemoteEvidence.
func (n *Node) Elsewhere(source netip.Prefix) (penalty float64, accepted uint64) {
	return n.RemoteEvidence(source)
}
