package wire

// These describe a batch of calls over HTTP; see docs/reference/http.md.
const (
	// BatchType is the media type of the request.
	BatchType = "application/vnd.quern.batch+json"
	// ResultsType is the media type of the response, which has one line of JSON for each call.
	ResultsType = "application/x-ndjson"
	// MaxHTTPCalls limits the calls of one request.
	MaxHTTPCalls = 256
)
