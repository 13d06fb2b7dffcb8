package wire

import (
	"maps"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/hidden"
)

// These keys describe a shard's owner in the metadata of an ErrorInfo.
const (
	metadataShard = "shard"
	metadataNode  = "node"
	metadataAddr  = "addr"
	metadataEpoch = "epoch"
)

// metadataCode is the key for the refusal code with which a kind has refused a command.
const metadataCode = "code"

// reservedKeys are the metadata keys that are not details of a refusal.
var reservedKeys = []string{metadataOutcome, metadataShard, metadataNode, metadataAddr, metadataEpoch, metadataCode}

// metadataOf returns the ErrorInfo metadata for a failure.
func metadataOf(e *failure.Error) map[string]string {
	m := make(map[string]string, 1+len(e.Details()))
	maps.Copy(m, tag.Details(e))
	m[metadataOutcome] = e.Outcome().String()
	if e.Reason == failure.Refused {
		m[metadataCode] = string(e.Refusal())
	}
	if o := e.Owner; o != nil && utf8.ValidString(o.Node) && utf8.ValidString(o.Addr) {
		m[metadataShard] = strconv.FormatUint(uint64(o.Shard), 10)
		m[metadataNode], m[metadataAddr] = o.Node, o.Addr
		m[metadataEpoch] = strconv.FormatUint(o.Epoch, 10)
	}
	return m
}

// refusalOf reconstructs a kind's refusal from its message and metadata.
func refusalOf(message string, m map[string]string) *failure.Error {
	details := maps.Clone(m)
	maps.DeleteFunc(details, func(key, _ string) bool { return slices.Contains(reservedKeys, key) })
	if len(details) == 0 {
		details = nil
	}
	return hidden.Of[failure.Error]().Restore(failure.Refusal(m[metadataCode]), message, details)
}

// ownerOf returns the shard owner named in the metadata, or nil if there is none.
func ownerOf(m map[string]string) *failure.Owner {
	shard, err := strconv.ParseUint(m[metadataShard], 10, 32)
	if err != nil {
		return nil
	}
	epoch, err := strconv.ParseUint(m[metadataEpoch], 10, 64)
	if err != nil {
		return nil
	}
	return &failure.Owner{Shard: uint32(shard), Node: m[metadataNode], Addr: m[metadataAddr], Epoch: epoch}
}
