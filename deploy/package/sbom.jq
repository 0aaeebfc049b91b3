# CycloneDX 1.5, from packages of `cargo metadata` and from components.json in $bundled.

# Old crates write "MIT/Apache-2.0".
def licenses: [{expression: gsub(" */ *"; " OR ")}];

{
  bomFormat: "CycloneDX",
  specVersion: "1.5",
  version: 1,
  metadata: {component: {type: "application", name: "muster", version: $version, licenses: ("Apache-2.0" | licenses)}},
  components: (
    [.[] | select(.source) | {
      type: "library", name, version, purl: "pkg:cargo/\(.name)@\(.version | @uri)", licenses: (.license | licenses)
    }]
    + [$bundled[0][] | {
      type: "application", name, version, licenses: (.license | licenses),
      externalReferences: [{type: "distribution", url: .source, hashes: [{alg: "SHA-256", content: .sha256}]}]
    }]
  )
}
