//! Fields of the cluster's configuration for the S3 bucket that gets the snapshots of etcd.

use muster_types::FeatureLevel;

use super::super::bucket_values::{BucketPath, region, retention_days};
use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::kind::Kind;
use super::super::{SecretText, os, registries, registry_values};
use super::backup::MAX_RECIPIENTS;
use super::cluster::SAME_FOR_ALL;
use super::table;

const LEVEL: FeatureLevel = FeatureLevel(6);

static URL: Kind<BucketPath> = Kind::text(["`s3://BUCKET[/PREFIX]`", "URLs"], "^s3://", str::parse);
static ENDPOINT: Kind<String> = Kind::text(["URL", "URLs"], "^https?://", registries::mirror);
static REGION: Kind<String> = Kind::text(["name", "names"], "^[A-Za-z0-9_-]{1,63}$", region);
static CREDENTIAL: Kind<SecretText> = Kind::scalar(["text", "texts"], registry_values::credential);
static CERTIFICATES: Kind<SecretText> = Kind::scalar(["PEM", "PEM"], registry_values::certificates);
static DAYS: Kind<Option<u16>> =
    Kind::text(["days such as `30d`, or `off`", "times"], "^([0-9]+d|off)$", retention_days);

table! {
    S3_URL: Option<BucketPath> = Field::required_in_section("cluster.etcd.snapshots.s3.url", &URL)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Bucket to which each control-plane node uploads its backups.");

    S3_ENDPOINT: Option<String> = Field::optional("cluster.etcd.snapshots.s3.endpoint", &ENDPOINT, "that of AWS")
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Server of the bucket.");

    S3_REGION: String = Field::with_default("cluster.etcd.snapshots.s3.region", &REGION, "us-east-1")
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Region of the bucket.");

    S3_KEY_ID: Option<SecretText> = Field::required_in_section("cluster.etcd.snapshots.s3.accessKeyId", &CREDENTIAL)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Id of the access key.");

    S3_SECRET: Option<SecretText> = Field::required_in_section("cluster.etcd.snapshots.s3.secretAccessKey", &CREDENTIAL)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Its secret. Workers and readers do not get it.");

    S3_CA: Option<SecretText> = Field::optional("cluster.etcd.snapshots.s3.ca", &CERTIFICATES, "those of the system")
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Further authorities for the server's certificate.");

    S3_RECIPIENTS: Vec<String> = Field::list("cluster.etcd.snapshots.s3.recipients", &os::kinds::AGE_RECIPIENT, MAX_RECIPIENTS, "only backups")
        .or_one()
        .set()
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Public keys of age that get snapshots of etcd alone, besides the backups.")
        .note("They are all post-quantum, or all X25519. Below feature level 7 the field is required, and takes only X25519.");

    S3_RETENTION: Option<u16> = Field::with_default("cluster.etcd.snapshots.s3.retention", &DAYS, "30d")
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("After an upload, the node deletes the uploads of this cluster that are older.");
}
