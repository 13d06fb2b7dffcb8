package record

// TableProof holds the results of checks; see package proof. Earlier releases never read it.
const TableProof = 'v'

// MailProofKey returns the key of the proof about a shard's inboxes.
func MailProofKey() []byte { return []byte{TableProof} }

// TasksProofKey returns the key of the proof about a shard's task queue. It equals the key for a kind with an empty name.
func TasksProofKey() []byte { return KindProofKey("") }

// KindProofKey returns the key of the proof about a kind's grains.
func KindProofKey(kind string) []byte { return AppendKindPrefix(nil, TableProof, kind) }
