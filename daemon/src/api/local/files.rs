//! Files of this node. The node that took the call has checked that the operator may read them.

use futures::{Stream, stream};
use muster_machine::files::{FileAccessError, FileReader, list};
use muster_messages::operator as wire;
use muster_types::error::chain;
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;

impl NodeCalls {
    /// Lists a directory.
    pub(super) async fn list_files(
        &self,
        request: wire::ListFilesRequest,
    ) -> Result<wire::ListFilesReply, Status> {
        blocking(move || list(&request.path)).await?.map_err(|error| file_status(&error))
    }

    /// Reads a file, only as fast as the pieces are taken.
    pub(super) async fn read_file(
        &self,
        request: wire::ReadFileRequest,
    ) -> Result<impl Stream<Item = Result<wire::ReadFileReply, Status>> + use<>, Status> {
        let permit = self.stream_permit()?;
        let reader = blocking(move || FileReader::open(&request.path)).await?;
        let reader = reader.map_err(|error| file_status(&error))?;
        Ok(stream::try_unfold((reader, permit), async |(mut reader, permit)| {
            let (reader, piece) = blocking(move || {
                let piece = reader.read();
                (reader, piece)
            })
            .await?;
            let body = piece.map_err(|error| file_status(&error))?;
            Ok((!body.is_empty()).then_some((wire::ReadFileReply { body }, (reader, permit))))
        }))
    }
}

fn file_status(error: &FileAccessError) -> Status {
    match error {
        FileAccessError::Path(_) => Status::invalid_argument(error.to_string()),
        _ => Status::failed_precondition(chain(error)),
    }
}
