//! Encoding of the records of [`crate::recovery`].
//!
//! ```text
//! report logs    i32 broker, u64 broker epoch, u32 count, each 16 bytes id, i32 partition, i32 leader epoch, log, u8 has waited
//! load recovery  16 bytes id, i32 partition, i32 unclean epoch, u32 count, i32 corrupt replicas; likewise those ahead;
//!                u32 count, each i32 broker, log; u32 count, each i32 broker, 16 bytes missing directory id
//! log            i64 start, i64 end, i32 last epoch
//! ```

use alloc::vec::Vec;

use super::{DecodeError, Reader, TOPIC_PARTITION_BYTES, put_broker, put_list, put_topic_partition};
use crate::ids::{BrokerEpoch, DirectoryId, LeaderEpoch};
use crate::record::MetadataRecord;
use crate::recovery::{LogRange, LogReport, RecoveryState};

const LOG_BYTES: usize = 20;
const REPORT_BYTES: usize = TOPIC_PARTITION_BYTES + 5 + LOG_BYTES;
const BROKER_LOG_BYTES: usize = 4 + LOG_BYTES;
const BROKER_DIRECTORY_BYTES: usize = 20;

pub(super) fn put_report(out: &mut Vec<u8>, report: &LogReport) {
    put_topic_partition(out, &(report.topic_id, report.partition));
    out.extend_from_slice(&report.leader_epoch.0.to_le_bytes());
    put_log(out, report.log);
    out.push(u8::from(report.has_waited));
}

pub(super) fn put_state(out: &mut Vec<u8>, state: &RecoveryState) {
    out.extend_from_slice(&state.unclean_epoch.0.to_le_bytes());
    put_list(out, &state.corrupt, put_broker);
    put_list(out, &state.ahead, put_broker);
    put_list(out, &state.logs, |out, (broker, log)| {
        put_broker(out, broker);
        put_log(out, *log);
    });
    put_list(out, &state.missing_directories, |out, (broker, directory)| {
        put_broker(out, broker);
        out.extend_from_slice(&directory.0);
    });
}

fn put_log(out: &mut Vec<u8>, log: LogRange) {
    out.extend_from_slice(&log.start.to_le_bytes());
    out.extend_from_slice(&log.end.to_le_bytes());
    out.extend_from_slice(&log.last_epoch.0.to_le_bytes());
}

pub(super) fn decode_reports(fields: &mut Reader<'_>) -> Result<MetadataRecord, DecodeError> {
    Ok(MetadataRecord::ReportLogs {
        broker_id: fields.broker_id()?,
        epoch: BrokerEpoch(fields.u64()?),
        reports: fields.list(REPORT_BYTES, |it| {
            let (topic_id, partition) = it.topic_partition()?;
            Ok(LogReport {
                topic_id,
                partition,
                leader_epoch: LeaderEpoch(it.i32()?),
                log: decode_log(it)?,
                has_waited: it.flag()?,
            })
        })?,
    })
}

pub(super) fn decode_state(fields: &mut Reader<'_>) -> Result<MetadataRecord, DecodeError> {
    let (topic_id, partition) = fields.topic_partition()?;
    let state = RecoveryState {
        unclean_epoch: LeaderEpoch(fields.i32()?),
        corrupt: fields.broker_ids()?,
        ahead: fields.broker_ids()?,
        logs: fields.list(BROKER_LOG_BYTES, |it| Ok((it.broker_id()?, decode_log(it)?)))?,
        missing_directories: fields
            .list(BROKER_DIRECTORY_BYTES, |it| Ok((it.broker_id()?, DirectoryId(it.array()?))))?,
    };
    Ok(MetadataRecord::LoadRecovery { topic_id, partition, state })
}

fn decode_log(fields: &mut Reader<'_>) -> Result<LogRange, DecodeError> {
    Ok(LogRange {
        start: i64::from_le_bytes(fields.array()?),
        end: i64::from_le_bytes(fields.array()?),
        last_epoch: LeaderEpoch(fields.i32()?),
    })
}
