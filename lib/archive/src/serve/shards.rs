//! Implements `redoubt.v1.Shards` for the archive of one journal.

use super::service::{ArchiveService, RpcResult, read_only_refusal};
use redoubt_proto::refusal;
use redoubt_proto::v1::shards_server::Shards;
use redoubt_proto::v1::{self, Reason};
use redoubt_shards::wire;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Shards for ArchiveService {
    async fn get_shard(&self, request: Request<v1::GetShardRequest>) -> RpcResult<v1::GetShardResponse> {
        let r = request.get_ref();
        let read = async {
            self.check_target(&r.cluster_id, &r.journal)?;
            let newest = self.view.contents().spans.last().copied().unwrap_or_default();
            Ok(self.view.archive.extras(newest).await?.shard)
        };
        let (shard, refused) = match read.await {
            Ok(shard) => (shard.as_ref().map(wire::shard_to), None),
            Err(refused) => (None, Some(refused)),
        };
        Ok(Response::new(v1::GetShardResponse { refused, shard }))
    }

    async fn list_shards(&self, _: Request<v1::ListShardsRequest>) -> RpcResult<v1::ListShardsResponse> {
        Ok(Response::new(v1::ListShardsResponse {
            refused: Some(refusal(
                Reason::Invalid,
                "this address serves the archive of one journal, so it can't list the other shards",
            )),
            ..Default::default()
        }))
    }

    async fn change_shard(&self, _: Request<v1::ChangeShardRequest>) -> RpcResult<v1::ChangeShardResponse> {
        Ok(Response::new(v1::ChangeShardResponse {
            refused: Some(read_only_refusal()),
            shard: None,
        }))
    }
}
