package month

// Hacked is the former name of [CompromisedAccount].
//
// Deprecated: Use CompromisedAccount.
type Hacked = CompromisedAccount
