package s3

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path"
	"strings"

	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/quern-io/quern/internal/sys/machine"
)

// Location says where objects are kept and how to reach them.
type Location struct {
	// Prefix has no slash at either end, and is empty for the whole bucket.
	Bucket, Prefix string

	endpoint url.URL
	region   string
	instance bool // whether the credentials are those of the machine or the pod
	// These fields are empty for the defaults.
	metadata   string // the address of the instance metadata service
	caBundle   string // the path of the certificate authorities
	addressing string // "path" or "virtual"
}

var errKeyInURL = errors.New("s3: the URL must not contain an access key: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead")

// Parse parses s3://BUCKET/PREFIX?endpoint=URL&region=NAME&credentials=instance. The endpoint and
// the region default to those of the AWS CLI. Errors do not quote text that may be a key.
func Parse(text string) (Location, error) {
	if strings.Contains(text, "@") {
		return Location{}, errKeyInURL
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "s3" || strings.Contains(text, "#") {
		return Location{}, errors.New("s3: invalid URL: must have the form s3://BUCKET/PREFIX")
	}
	if err := s3utils.CheckValidBucketName(u.Host); err != nil || strings.Contains(u.Host, ":") {
		return Location{}, errors.New("s3: invalid bucket name: the URL must have the form s3://BUCKET/PREFIX, and the server belongs in AWS_ENDPOINT_URL_S3")
	}
	l, err := Location{Bucket: u.Host}.Below(u.Path)
	if err != nil {
		return Location{}, err
	}
	query, err := url.ParseQuery(u.RawQuery)
	for name, values := range query {
		if len(values) > 1 || (name != "endpoint" && name != "region" && name != "credentials") {
			err = errors.ErrUnsupported
		}
	}
	if err != nil {
		return Location{}, fmt.Errorf("%s: unknown or repeated parameter: the URL accepts endpoint, region and credentials", l)
	}
	l.instance = query.Has("credentials")
	if l.instance && query.Get("credentials") != "instance" {
		return Location{}, fmt.Errorf("%s: the parameter credentials must be omitted or have the value instance", l)
	}
	if err := configure(&l, query.Get("endpoint"), query.Get("region")); err != nil {
		return Location{}, fmt.Errorf("%s: %w", l, err)
	}
	return l, nil
}

// configure takes each setting from the URL's parameter, the environment or the profile, in that order.
// A faulty profile is an error only if the endpoint has to come from it; see also findKey.
func configure(l *Location, endpoint, region string) (err error) {
	p, faulty := loadProfile()
	if endpoint == "" {
		if endpoint, err = p.endpoint(); err != nil {
			return err
		}
	}
	if endpoint == "" && faulty != nil {
		return faulty
	}
	if l.endpoint, err = parseEndpoint(endpoint); err != nil {
		return err
	}
	l.region = cmp.Or(region, s3utils.GetRegionFromURL(l.endpoint), variable("AWS_REGION"), variable("AWS_DEFAULT_REGION"), p.get("region"), "us-east-1")
	l.metadata = cmp.Or(variable("AWS_EC2_METADATA_SERVICE_ENDPOINT"), p.get("ec2_metadata_service_endpoint"))
	l.caBundle = cmp.Or(variable("AWS_CA_BUNDLE"), p.get("ca_bundle"))
	l.addressing = p.get("s3.addressing_style")
	return nil
}

func parseEndpoint(text string) (url.URL, error) {
	if text == "" {
		return url.URL{}, errors.New("the S3 server is not named: set AWS_ENDPOINT_URL_S3 to its address, such as https://s3.example.com, or append ?endpoint=ADDRESS to the URL")
	}
	u, err := url.Parse(text)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || u.User != nil || u.RawQuery != "" {
		return url.URL{}, errors.New("invalid endpoint: must be https://HOST or http://HOST, with an optional port and path")
	}
	return url.URL{Scheme: u.Scheme, Host: u.Host, Path: strings.TrimRight(u.Path, "/")}, nil
}

// variable returns an environment variable without the white space that editors leave around it.
func variable(name string) string { return strings.TrimSpace(os.Getenv(name)) }

// String returns the location's URL without its parameters.
func (l Location) String() string { return "s3://" + path.Join(l.Bucket, l.Prefix) }

// Below returns the location of a slash-separated path inside l.
func (l Location) Below(name string) (Location, error) {
	for segment := range strings.SplitSeq(name, "/") {
		if segment == ".." || strings.ContainsFunc(segment, func(r rune) bool { return r < ' ' || r == '\\' }) || strings.ToValidUTF8(segment, "") != segment {
			return Location{}, fmt.Errorf("invalid path %q in %s: must be UTF-8 without control characters, backslashes and ..", name, l) //nolint:revive,staticcheck // the dots are a path element
		}
	}
	l.Prefix = strings.TrimPrefix(path.Join("/", l.Prefix, name), "/")
	return l, nil
}

// Split returns the location that contains l, and the last element of l's prefix.
func (l Location) Split() (parent Location, name string) {
	dir, name := path.Split(l.Prefix)
	l.Prefix = strings.TrimSuffix(dir, "/")
	return l, name
}

// Secured reports whether requests use TLS or stay on this machine.
func (l Location) Secured() bool {
	return l.endpoint.Scheme == "https" || machine.LocalHost(l.endpoint.Hostname())
}
